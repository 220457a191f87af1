/** Implements `weave route use`, which selects an exit node for this host. */

import { existsSync, rmSync } from 'node:fs';
import { ROUTER_DNS_DSCP, TABLES } from '../../../host/firewall/layout.ts';
import type { KernelPlan } from '../../../host/reconciler/kernel-plan.ts';
import type { ReconciledPlan } from '../../../host/reconciler/reconciled-plan.ts';
import { type ExitNodeReply, NO_EXIT_NODE } from '../../../lib/api/allow-and-route-endpoints.ts';
import { StateFileName } from '../../../lib/api/host-resource-names.ts';
import type { ExitNodeReport } from '../../../lib/api/status-report.ts';
import { errorText, RequestError } from '../../../lib/core/errors.ts';
import { derive, type Fact, OwnedFact, untracked } from '../../../lib/core/facts.ts';
import { replaceFile } from '../../../lib/core/io/replace-file.ts';
import { type Ip, parseIp } from '../../../lib/core/ip.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../../lib/core/peer-name.ts';
import { createPassedCheck, formatProblem, type Problem } from '../../../lib/core/problem.ts';
import { SerialQueue } from '../../../lib/core/promises.ts';
import { truncateForErrorMessage } from '../../../lib/core/untrusted-text.ts';
import type { KernelRouteEntry } from '../../../lib/sys/netlink/route-messages.ts';
import { openDscpUdpSocket } from '../../../lib/sys/socket-options.ts';
import { type GatewayContext, listExposedCidrs, refusal } from '../context.ts';
import { EXIT_NODE_BLOCKED, ROUTE_OVERRULED, ROUTE_UNREACHABLE } from '../problems.ts';
import type { ExitNodeChoice } from '../state.ts';
import type { ExitPlan } from './exit-nft-tables.ts';
import { type ExitOffers, exchangeExitOffers } from './exit-offers.ts';
import {
  findStrictUplinks,
  planExitTraffic,
  readExitNextHop,
  readExitPlan,
  readListeningPorts,
  renderBootScript,
} from './exit-routes.ts';
import { adviseOnBlock, decideExit, type ExitDecision, ExitGracePeriod } from './exit-selector.ts';
import { askResolver, lookUpOverUplink } from './uplink-dns-lookup.ts';

const EXIT_SUBJECT = 'exit node';
/**
 * A documentation address (RFC 5737), used to ask the kernel how it would route Internet traffic.
 * No packets are sent to this address.
 */
const PUBLIC_ADDRESS = parseIp('203.0.113.255');

export class ExitNodeService {
  /** The routes and nftables rules stay when the router stops, so that nothing bypasses them. */
  readonly plan: ReconciledPlan<KernelPlan>;
  readonly #context: GatewayContext;
  readonly #lanRoutes: Fact<readonly KernelRouteEntry[]>;
  /** Keeps the marker file in step with the latest choice. */
  readonly #queue = new SerialQueue();
  readonly #offers: ExitOffers;
  /** Whether an exit node was in use, although the state file names none. */
  readonly #isSettingLost = new OwnedFact(false);
  /** Whether Internet traffic is forwarded or blocked, or null if this host uses no exit node. */
  readonly #decision = derive(() => this.#decideOnChoice());
  readonly #traffic = derive(() => this.#describeTraffic());
  #gracePeriod: ExitGracePeriod;
  /** The addresses that the chosen exit node last offered, which outlast its restart. */
  #exitAddresses: readonly Ip[] = [];
  /** The ports of the servers that were running when the rules were first planned. */
  #listeningPorts: readonly number[] | null = null;

  constructor(context: GatewayContext, lanRoutes: Fact<readonly KernelRouteEntry[]>) {
    const { host, hostDeps, store, env, scope } = context;
    this.#context = context;
    this.#lanRoutes = lanRoutes;
    this.#offers = exchangeExitOffers(context);
    const isChosen = store.state.exitNode !== null;
    this.#gracePeriod = new ExitGracePeriod(isChosen ? readExitNextHop(hostDeps.netns.host) : null);
    this.#followPeerLookup();
    this.plan = host.reconciler.add<KernelPlan>(scope, {
      name: EXIT_SUBJECT,
      what: 'the rules of the exit node, so Internet traffic may bypass it',
      tables: TABLES.exitNode.filter(({ family }) => family === 'ip' || hostDeps.hasIpv6),
      routing: 'exit',
      plan: () => (this.#traffic.value === null ? {} : planExitTraffic(this.#traffic.value)),
    });
    const { state } = this.plan;
    // If the marker file or the nftables tables exist but no exit node is configured, the state
    // file has been lost. Block Internet traffic, so that it does not leak through the uplink.
    const hasTables = state.kind === 'inherited' && state.hasTables;
    this.#isSettingLost.value = !isChosen && (hasTables || existsSync(this.#markerPath));
    env.health.watch(() => this.#findBlock());
    env.health.watch(() => this.#decision.value && findStrictUplinks(hostDeps));
  }

  /**
   * Selects an exit node by nickname or peer name. Returns a message for the user that describes
   * how Internet traffic is now routed.
   * @throws {RequestError} If the host cannot be used, or the kernel rejects the configuration.
   */
  use(host: string): Promise<ExitNodeReply> {
    const { store, scope } = this.#context;
    return this.#queue.run('', async () => {
      if (scope.isStopping) throw refusal('the router is stopping');
      const exitNode = host === NO_EXIT_NODE ? null : this.#chooseExitNode(host);
      const before = store.state.exitNode;
      const changed = before?.peer !== exitNode?.peer || before?.keyId !== exitNode?.keyId;
      if (changed) this.#gracePeriod = new ExitGracePeriod(null);
      if (exitNode === null) this.#listeningPorts = null;
      store.update({ exitNode });
      this.#isSettingLost.value = false;
      await this.plan.commit().catch(() => {});
      await this.#updateMarker();
      const failure = this.plan.problem;
      if (failure !== null) throw new RequestError('exit-node-failed', formatProblem(failure), 500);
      const summary =
        this.#summariseWithLimits() ?? "Internet traffic uses this host's own connection";
      return { changed, summary };
    });
  }

  get #markerPath(): string {
    return `${this.#context.config.dbPrefix}${StateFileName.exitNodeMarker}`;
  }

  /** Creates or deletes the marker. deploy/weave-exit-block.service loads it at boot. */
  async #updateMarker(): Promise<void> {
    try {
      const traffic = this.#traffic.value;
      if (traffic !== null) await replaceFile(this.#markerPath, renderBootScript(traffic));
      else rmSync(this.#markerPath, { force: true });
    } catch (error) {
      const text = `the choice is in effect, but could not be saved for the next boot: ${errorText(error)}; repair that, and repeat the command`;
      throw new RequestError('exit-node-failed', text, 500);
    }
  }

  report(): ExitNodeReport | null {
    const offers = [...this.#offers.keys()]
      .sort((a, b) => a - b)
      .filter((peer) => this.#offerOf(peer)?.length)
      .map((peer) => ({ name: formatPeerName(peer), nickname: this.#nicknameOf(peer) ?? '' }));
    const summary = this.#summariseWithLimits();
    return summary === null && offers.length === 0 ? null : { summary, offers };
  }

  /**
   * Checks that the kernel routes Internet traffic to the overlay bridge, and that the exit node
   * answers DNS queries at its overlay address.
   */
  async diagnose(): Promise<Problem[]> {
    const { config, hostDeps } = this.#context;
    const { ip, netns } = hostDeps;
    const problem = this.plan.problem ?? this.#findBlock();
    if (problem !== null) return [problem];
    const via = this.#decision.value?.via ?? null;
    const summary = this.#summarise();
    if (via === null || summary === null) return [];
    if (ip.egressDevice(netns.host, PUBLIC_ADDRESS) !== config.bridge) {
      return [
        ROUTE_OVERRULED.create(
          EXIT_SUBJECT,
          'Internet traffic is blocked, because another routing rule takes precedence over the exit node',
        ),
      ];
    }
    // The DSCP value selects the same server as for the queries that this host redirects.
    const ask = () =>
      askResolver(via, { name: '.', type: 'NS' }, openDscpUdpSocket(ROUTER_DNS_DSCP));
    const failure = await ask()
      .catch(ask)
      .then(() => null, errorText);
    if (failure === null) {
      return [createPassedCheck(EXIT_SUBJECT, `${summary}, which answers DNS queries`)];
    }
    return [
      ROUTE_UNREACHABLE.create(
        EXIT_SUBJECT,
        `${summary}, but a DNS query to the exit node failed (${failure})`,
        'check that it can resolve names and was not launched with --no-dns',
      ),
    ];
  }

  /** Returns the summary, with a caveat if other machines may route into the overlay here. */
  #summariseWithLimits(): string | null {
    const summary = this.#summarise();
    return summary !== null && this.#context.host.exposures().some(({ open }) => open)
      ? `${summary}; despite 'weave expose', machines with public addresses cannot reach the overlay through this host`
      : summary;
  }

  #summarise(): string | null {
    const { exitNode } = this.#context.store.state;
    const decision = this.#decision.value;
    if (decision === null) return null;
    const nickname =
      exitNode && (this.#nicknameOf(parsePeerName(exitNode.peer)) ?? exitNode.nickname);
    const name = exitNode === null ? 'the exit node' : `exit node ${nickname} (${exitNode.peer})`;
    const { state } = this.plan;
    if (state.kind === 'failed')
      return `Internet traffic may bypass ${name}, because its rules failed to apply: ${errorText(state.error)}`;
    return decision.via === null
      ? `Internet traffic is blocked, because ${name} cannot be used: ${decision.reason}`
      : `Internet traffic goes through ${name}`;
  }

  #decideOnChoice(): ExitDecision | null {
    const { store, env } = this.#context;
    const { exitNode } = store.state;
    if (exitNode !== null) return this.#gracePeriod.apply(this.#decide(exitNode), env.clock);
    const reason = 'the saved exit node setting was lost';
    return this.#isSettingLost.value ? { via: null, reason } : null;
  }

  #describeTraffic(): ExitPlan | null {
    const decision = this.#decision.value;
    if (decision === null) return null;
    const { exitNode } = this.#context.store.state;
    const offered = exitNode && this.#offers.get(parsePeerName(exitNode.peer));
    this.#exitAddresses = offered ?? this.#exitAddresses;
    this.#listeningPorts ??= readListeningPorts();
    return readExitPlan(this.#context, this.#lanRoutes.value, {
      via: decision.via,
      exitAddresses: this.#exitAddresses,
      listeningPorts: this.#listeningPorts,
    });
  }

  #findBlock(): Problem | null {
    const decision = this.#decision.value;
    const summary = this.#summarise();
    if (decision?.via !== null || summary === null || this.plan.problem !== null) return null;
    const { exitNode } = this.#context.store.state;
    const nameOf = (peer: PeerName): string => this.#nicknameOf(peer) || formatPeerName(peer);
    const usable = [...this.#offers.keys()].filter(
      (peer) => this.#decide(this.#identifyPeer(peer)).via !== null,
    );
    const chosen = exitNode && nameOf(parsePeerName(exitNode.peer));
    const advice = adviseOnBlock(decision, chosen, usable.map(nameOf));
    return EXIT_NODE_BLOCKED.create(EXIT_SUBJECT, summary, advice);
  }

  /** Resolves peers' hostnames over the uplink while DNS queries are blocked. */
  #followPeerLookup(): void {
    const { peers, hostDeps, env, scope } = this.#context;
    const lookUp = (name: string) => lookUpOverUplink(name, hostDeps);
    let wasBlocked = false;
    const follower = env.scheduler.follow("the lookup of peers' hostnames", () => {
      const isBlocked = this.#decision.value?.via === null;
      if (isBlocked === wasBlocked) return;
      wasBlocked = isBlocked;
      untracked(() => peers.hostnameResolver.setPreferredLookup(isBlocked ? lookUp : null));
    });
    scope.add('peer lookup', () => follower.stop());
  }

  #decide(choice: ExitNodeChoice): ExitDecision {
    const reason = this.#localProblem();
    if (reason !== null) return { via: null, reason, repair: () => 'remove that cause' };
    const peer = parsePeerName(choice.peer);
    return decideExit({
      isSameHost: this.#keyIdOf(peer) === choice.keyId,
      hasLeft: this.#context.mesh.hasLeftPermanently(peer),
      offeredAddresses: this.#offerOf(peer),
      overlayCidrs: listExposedCidrs(this.#context),
    });
  }

  /** Returns the reason why this host cannot use any exit node, or null if it can. */
  #localProblem(): string | null {
    const { config, authority, store } = this.#context;
    if (authority === null) return 'the network has no password, so its traffic is not encrypted';
    if (config.trustedSubnets.length > 0) {
      return 'this host has --trusted-subnets set, so its traffic may not be encrypted';
    }
    if (config.kubernetes !== null) return 'this host is a Kubernetes node';
    return store.state.isExitNode ? 'this host is an exit node itself' : null;
  }

  #chooseExitNode(host: string): ExitNodeChoice {
    const refuse = (reason: string): RequestError =>
      refusal(`cannot use ${truncateForErrorMessage(host)} as an exit node: ${reason}`);
    const problem = this.#localProblem();
    if (problem !== null) throw refuse(problem);
    const peer = this.#context.members?.hostNames.resolve(host) ?? null;
    if (peer === null) throw refuse("no host has that name; use a peer name from 'weave route'");
    if (!this.#offerOf(peer)?.length) {
      throw refuse("it is unreachable, or 'weave route add default' has not been run on it");
    }
    const choice = this.#identifyPeer(peer);
    const decision = this.#decide(choice);
    if (decision.via === null) throw refuse(decision.reason);
    return choice;
  }

  #identifyPeer(peer: PeerName): ExitNodeChoice {
    const keyId = this.#keyIdOf(peer) ?? '';
    const nickname = this.#nicknameOf(peer) ?? '';
    return { peer: formatPeerName(peer), keyId, nickname };
  }

  #offerOf(peer: PeerName): readonly Ip[] | null {
    return this.#context.mesh.canReach(peer) ? (this.#offers.get(peer) ?? null) : null;
  }

  #keyIdOf(peer: PeerName): string | undefined {
    return this.#context.members?.store.acceptedKeyOf(peer)?.keyId;
  }

  #nicknameOf(peer: PeerName): string | undefined {
    return this.#context.members?.hostNames.nameOf(peer) ?? undefined;
  }
}
