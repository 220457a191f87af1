/** Tests the publications that lead to this host. verdict.ts describes a test, and judges it. */
import { isVpnTunnel } from '../../host/linux/other-tunnels.ts';
import { FAMILIES, type Family, type Ip, isLoopbackIp } from '../../lib/core/ip.ts';
import { type MemberContext, publicAddressOf } from './context.ts';
import { type Listener, selectListenersFor } from './listeners.ts';
import { type ProbeResult, probePort } from './probe-port.ts';
import { isRange, type Ports, type Publication } from './publication.ts';
import type { PublicationChannel, ServerState } from './publication-channel.ts';
import type { CounterReader, PublicationService } from './publication-service.ts';
import { areRepliesDiverted } from './reply-routes.ts';
import {
  type Finding,
  type InsideObservations,
  isWorking,
  judgeInside,
  judgeOutside,
  type PortAccess,
  type ServerCounts,
  type Verdict,
} from './verdict.ts';

/** How long a real client vouches for a port that this host cannot reach from outside. */
const CLIENT_EVIDENCE_MS = 3_600_000;
/** How long dropped UDP flows stay in the verdict. */
const OVERFLOW_MS = 120_000;

/** What the earlier tests of a publication have seen in one family. */
interface History {
  /** The server's counts after the last outside probe, or null if that probe was answered. */
  counts: ServerCounts | null;
  lastClientMs: number;
  overflows: number | null;
  lastOverflowMs: number;
}

/** The test of one publication in one family. */
interface Case {
  readonly publication: Publication;
  readonly family: Family;
  readonly server: ServerState | null;
  readonly history: History;
  finding: Finding;
}

const countsOf = (server: ServerState | null | undefined, family: Family) =>
  (family === 4 ? server : server?.ipv6) ?? null;

export class PublicationTester {
  readonly #context: MemberContext;
  readonly #service: PublicationService;
  readonly #channel: Pick<PublicationChannel, 'askServers'>;
  /** The histories of the current publications, by text. */
  readonly #histories = new Map<string, Record<Family, History>>();

  constructor(
    context: MemberContext,
    service: PublicationService,
    channel: Pick<PublicationChannel, 'askServers'>,
  ) {
    this.#context = context;
    this.#service = service;
    this.#channel = channel;
  }

  /** Returns the facts on this host whose change makes a new test worthwhile. It sends nothing. */
  describeInputs(publications: readonly Publication[]): unknown[] {
    const hasUdp = publications.some(({ target }) => target.ports.protocol === 'udp');
    const counter = hasUdp ? this.#service.readCounters() : null;
    return publications.map((each) => [
      this.#service.isApplied(each.text),
      this.#context.mesh.canReach(each.server.host),
      this.#judgeAccess(each),
      this.#lacksGrant(each),
      // The sockets of a range come and go with its service's sessions.
      isRange(each.target.ports) ? null : this.#service.listListeners(each),
      FAMILIES.map((family) => counter?.(family, each.target.ports, 'overflow') ?? 0),
    ]);
  }

  forget(text: string): void {
    this.#histories.delete(text);
  }

  /** Tests all publications together, with at most three messages per hundred to each server. */
  async test(publications: readonly Publication[]): Promise<Verdict[]> {
    const service = this.#service;
    // This blocks a new proxy, or unblocks the port of one that has exited.
    service.hostListeners.rescan();
    // The access rules must admit the clients of the current publications too.
    await Promise.allSettled([service.commit(), this.#context.host.reconciler.commit()]);
    // A probe that the rules refuse would appear among the denied connections.
    const open = publications.filter((each) => this.#judgeAccess(each) === 'open');
    const others = publications.filter((each) => !open.includes(each));
    const before = service.readCounters();
    const states = await Promise.all([
      this.#channel.askServers(open, true),
      this.#channel.askServers(others),
    ]);
    const after = service.readCounters();
    const servers = new Map([...open, ...others].map((each, at) => [each, states.flat()[at]]));
    const cases = publications.map((publication) =>
      FAMILIES.map((family): Case => {
        const history = this.#historyOf(publication)[family];
        const test = { publication, family, history, server: servers.get(publication) ?? null };
        return { ...test, finding: this.#judgeInside(test, before, after) };
      }),
    );
    await this.#testOutside(cases.flat().filter(({ finding }) => isWorking(finding)));
    return cases.map(([v4, v6]) => ({ 4: (v4 as Case).finding, 6: (v6 as Case).finding }));
  }

  #historyOf({ text }: Publication): Record<Family, History> {
    const never = Number.NEGATIVE_INFINITY;
    const empty = { counts: null, lastClientMs: never, overflows: null, lastOverflowMs: never };
    return this.#histories.getOrInsertComputed(text, () => ({ 4: { ...empty }, 6: { ...empty } }));
  }

  #judgeAccess({ text }: Publication): PortAccess {
    return this.#context.facts.publishedPortRules.value.get(text)?.access ?? 'open';
  }

  #lacksGrant({ text }: Publication): boolean {
    return this.#context.facts.cutOffTargets.value.has(text);
  }

  #judgeInside(test: Omit<Case, 'finding'>, before: CounterReader, after: CounterReader): Finding {
    const { publication, family, server, history } = test;
    const { target, text } = publication;
    const counts = countsOf(server, family);
    const hasOnlyIpv6 =
      server?.ipv6 !== undefined &&
      publicAddressOf(this.#context, publication.server.host, 4) === null &&
      publicAddressOf(this.#context, publication.server.host, 6) !== null;
    if (family === 4 ? hasOnlyIpv6 : counts === null) return 'absent';
    if (server === null) return 'server-unreachable';
    if (target.workload && this.#service.addresses.find(target, 4) === null)
      return 'workload-missing';
    const address = this.#service.addresses.find(target, family);
    if (address === null || !this.#service.isApplied(text)) return 'target-not-applied';
    if (!server.isApplied) return 'server-not-applied';
    if (family === 6 && !server.ipv6?.isForwarding) return 'server-not-forwarding';
    if (server.isFull) return 'server-full';
    const { hostDeps, config } = this.#context;
    if (!target.workload && areRepliesDiverted(hostDeps, config.bridge, family))
      return 'target-routing';
    const nowMs = this.#context.env.clock.nowMs();
    const overflows = after(family, target.ports, 'overflow');
    if (overflows > (history.overflows ?? overflows)) history.lastOverflowMs = nowMs;
    history.overflows = overflows;
    const hasGrown = (kind: 'program' | 'container'): boolean =>
      after(family, target.ports, kind) > before(family, target.ports, kind);
    return judgeInside({
      ports: target.ports,
      access: this.#judgeAccess(publication),
      listener: classifyListeners(this.#service.listListeners(publication), address),
      probe: counts?.probe ?? null,
      // A silent UDP probe cannot show that a container is disconnected, or its frames are dropped.
      delivered: target.workload
        ? this.#lacksGrant(publication) || this.#service.workloads.lacksCarrier(publication)
          ? { program: false, container: false }
          : null
        : { program: hasGrown('program'), container: hasGrown('container') },
      hasOverflowed: nowMs - history.lastOverflowMs < OVERFLOW_MS,
    });
  }

  /** Replaces the findings of the cases that fail from outside. */
  async #testOutside(cases: readonly Case[]): Promise<void> {
    const { hostDeps, config, env } = this.#context;
    // A VPN's provider may block the probe, which says nothing about the server's firewall.
    const tunnels = hostDeps.monitor.interfaces().links.filter(isVpnTunnel);
    const detours = [config.bridge, ...tunnels.map(({ name }) => name)];
    const probes = await Promise.all(
      cases.map(async (test) => {
        const { server } = test.publication;
        const address = publicAddressOf(this.#context, server.host, test.family);
        const device = address && hostDeps.ip.egressDevice(hostDeps.netns.host, address);
        const result = address && device ? await probeTwice(address, server.ports) : null;
        return { test, result, hasOwnLine: result !== null && !detours.includes(device ?? '') };
      }),
    );
    const unanswered = probes.filter(({ result }) => result !== 'open');
    for (const { test, result } of probes)
      if (result === 'open') Object.assign(test.history, { counts: null, lastClientMs: -Infinity });
    const states = await this.#channel.askServers(unanswered.map(({ test }) => test.publication));
    const nowMs = env.clock.nowMs();
    for (const [at, { test, hasOwnLine }] of unanswered.entries()) {
      const { history, family } = test;
      const [before, after] = [countsOf(test.server, family), countsOf(states[at], family)];
      if (before === null || after === null) {
        test.finding = 'server-unreachable';
        continue;
      }
      if (before.forwarded > (history.counts ?? before).forwarded) history.lastClientMs = nowMs;
      history.counts = after;
      const hasClients = nowMs - history.lastClientMs < CLIENT_EVIDENCE_MS;
      test.finding = judgeOutside({ before, after, hasOwnLine, hasClients }) ?? test.finding;
    }
  }
}

/**
 * The server counts only new connections. It misses a probe that happens to have the source port of
 * an earlier, unanswered one, which conntrack remembers for two minutes.
 */
async function probeTwice(address: Ip, ports: Ports): Promise<ProbeResult> {
  const [first, second] = await Promise.all([probePort(address, ports), probePort(address, ports)]);
  return first === 'open' ? first : second;
}

function classifyListeners(all: readonly Listener[], address: Ip): InsideObservations['listener'] {
  const reached = selectListenersFor(all, address);
  if (reached.length > 0) return reached.find(({ proxy }) => proxy !== null)?.proxy ?? 'service';
  return all.length > 0 && all.every((each) => isLoopbackIp(each.address)) ? 'loopback' : 'none';
}
