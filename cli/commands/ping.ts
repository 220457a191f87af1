/** `weave ping` measures latency and packet loss to a host or workload over the overlay. */

import {
  buildPingQuery,
  MAX_PING_BYTES,
  MIN_PING_BYTES,
  PING_ENDPOINT,
  type PingTarget,
} from '../../lib/api/probe-endpoints.ts';
import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import { DEFAULT_MTU, IPV6_MIN_MTU } from '../../lib/core/limits.ts';
import {
  formatHostLabel,
  NAME_LOOKUP_API_ENDPOINT,
  type ResolvedEndpoint,
} from '../../lib/health/find-endpoint.ts';
import { describeAbsentHosts, listAbsentHosts } from '../../lib/health/host-health.ts';
import { appendHostProblem, formatSetMtuCommand } from '../../lib/health/problem-list.ts';
import { flag, numberValue, required } from '../argument-types.ts';
import { assertOnOverlay } from '../assert-on-overlay.ts';
import { askOtherHosts, checkLiveness } from '../check-peer-liveness.ts';
import {
  CliCommandError,
  type CommandContext,
  defineCommand,
  EXIT_CODES,
  printResult,
} from '../command-interface.ts';
import { describeReplicas } from '../describe-replicas.ts';
import { describeLink, findMeshRoute, getLinkDetails } from '../mesh-path.ts';

const DEFAULT_COUNT = 4;
const MAX_COUNT = 10_000;
const DEFAULT_BYTES = 64;
const SWEEP_COUNT = 5;
/** Packet sizes for `--sweep`, besides the two MTUs. 1280 is the IPv6 minimum MTU. */
const SWEEP_BYTES = [64, 512, 1024, 1280];
const SWEEP_INTERVAL_MS = 20;
/**
 * Number of sizes that each step of the search for the largest packet tries. They are tried
 * concurrently, because a lost probe takes seconds to time out.
 */
const SEARCH_WIDTH = 16;

export const ping = defineCommand({
  command: 'ping <TARGET>',
  describe: 'measure latency, loss and path MTU to a host or workload',
  builder: (yargs) =>
    yargs
      .positional(
        'TARGET',
        required(
          'a host (nickname, peer name or IP address), an overlay address, a workload name or a DNS name',
        ),
      )
      .option(
        'count',
        numberValue('--count', `N: number of probes (default: ${DEFAULT_COUNT})`, 1, MAX_COUNT),
      )
      .option(
        'interval',
        numberValue('--interval', 'SECONDS: time between probes (default: 1)', 0.01, 3600),
      )
      .option(
        'size',
        numberValue(
          '--size',
          `BYTES: packet size (default: ${DEFAULT_BYTES}; hosts only)`,
          MIN_PING_BYTES,
          MAX_PING_BYTES,
        ),
      )
      .option('sweep', flag('find the largest packet that gets through'))
      .conflicts('sweep', ['count', 'interval', 'size']),
  async handler({
    context,
    setExitCode,
    TARGET: targetName,
    count = DEFAULT_COUNT,
    interval = 1,
    size = DEFAULT_BYTES,
    sweep,
  }) {
    const { router } = context;
    const lookUp = () => router.call(NAME_LOOKUP_API_ENDPOINT, { name: targetName });
    // Only its own host knows a workload that has no DNS name.
    const target = await lookUp().catch(() => askOtherHosts(context).then(lookUp));
    let report = await router.report();
    // Only the first hop to a relayed host is pinged, which says nothing about the host itself.
    if (target.address === null && getLinkDetails(target.peer ?? '', report) === null) {
      await checkLiveness(context);
      report = await router.report();
    }
    await assertOnOverlay(target, report, context);
    if (!context.isJsonOutput) context.stdout(describeReplicas(target, report));
    const run = new PingSession(context, report, target);
    setExitCode(
      await (sweep
        ? run.sweepPacketSizes()
        : run.pingRepeatedly(Math.round(count), 1000 * interval, Math.round(size))),
    );
  },
});

interface SizeProbeResult {
  readonly bytes: number;
  readonly answers: number;
}

class PingSession {
  readonly #context: CommandContext;
  readonly #report: RouterStatusReport;
  readonly #target: ResolvedEndpoint;

  constructor(context: CommandContext, report: RouterStatusReport, target: ResolvedEndpoint) {
    this.#context = context;
    this.#report = report;
    this.#target = target;
  }

  async pingRepeatedly(count: number, intervalMs: number, bytes: number): Promise<number> {
    const { host, router, isJsonOutput, stdout } = this.#context;
    const { address, label } = this.#target;
    let { peer } = this.#target;
    const probe: PingTarget =
      address === null ? { peer: this.#nextHop(peer), packetBytes: bytes } : { address };
    const times: (number | null)[] = [];
    if (!isJsonOutput && peer !== null) stdout(`${this.#describeLocation(peer)}\n`);
    for (let index = 0; index < count; index++) {
      if (index > 0) await host.sleep(intervalMs);
      const reply = await router.call(PING_ENDPOINT, buildPingQuery(probe));
      times.push(reply.milliseconds);
      if (!isJsonOutput && peer === null && reply.peer !== null)
        stdout(`${this.#describeLocation(reply.peer)}\n`);
      peer ??= reply.peer;
      if (!isJsonOutput) stdout(`${formatReply(reply.milliseconds)}\n`);
    }
    const answered = times.filter((ms) => ms !== null).sort((a, b) => a - b);
    const lossPercent = Math.round((1000 * (count - answered.length)) / count) / 10;
    const advice = answered.length === 0 ? await this.#explainNoReply(peer) : null;
    const summary = {
      target: label,
      address,
      peer,
      replicas: this.#target.replicas,
      probes: count,
      answers: answered.length,
      lossPercent,
      least: answered[0] ?? null,
      median: answered[answered.length >> 1] ?? null,
      most: answered.at(-1) ?? null,
    };
    const way = peer === null ? null : getLinkDetails(peer, this.#report);
    if (isJsonOutput)
      stdout(`${JSON.stringify({ ...summary, way, milliseconds: times, advice })}\n`);
    else {
      const { least, median, most } = summary;
      const statistics = least === null ? '' : `; min ${least}, median ${median}, max ${most} ms`;
      stdout(`${count} ${count === 1 ? 'probe' : 'probes'}, ${lossPercent} % loss${statistics}\n`);
      if (advice !== null) stdout(`${advice}\n`);
    }
    return answered.length > 0 ? EXIT_CODES.ok : EXIT_CODES.failed;
  }

  /** Sends probes of several sizes to the next hop, to detect path MTU problems. */
  async sweepPacketSizes(): Promise<number> {
    const { host, router, isJsonOutput, stdout } = this.#context;
    const { address } = this.#target;
    let { peer } = this.#target;
    if (peer === null && address !== null)
      ({ peer } = await router.call(PING_ENDPOINT, { address }));
    if (peer === null) {
      const text = `cannot test packet sizes: unable to find the host of ${this.#target.label}, which is not replying`;
      throw new CliCommandError(text);
    }
    const neighbour = this.#nextHop(peer);
    const mtu = getLinkDetails(neighbour, this.#report)?.mtu ?? 0;
    const workloadMtu = host.inspector.bridge().mtu || DEFAULT_MTU;
    const sizes = new Set([
      ...SWEEP_BYTES,
      ...[mtu, workloadMtu].filter((bytes) => bytes > 0 && bytes < MAX_PING_BYTES),
    ]);
    if (!isJsonOutput) stdout(`${this.#describeLocation(peer)}\n`);
    const results = await Promise.all([...sizes].map((bytes) => this.#probeSize(neighbour, bytes)));
    const largest = await this.#findLargestWorkingSize(neighbour, results, mtu);
    if (largest !== null) results.push(largest);
    results.sort((a, b) => a.bytes - b.bytes);
    for (const { bytes, answers } of results) {
      if (!isJsonOutput)
        stdout(`${String(bytes).padStart(6)} bytes: ${formatSweepResult(answers)}\n`);
    }
    const isPodNetwork = this.#report.podNetwork != null;
    const verdict = summariseSweep(results, mtu, workloadMtu, isPodNetwork);
    printResult(this.#context, `${verdict}\n`, { peer, mtu, sizes: results, verdict });
    return results.some(({ answers }) => answers > 0) ? EXIT_CODES.ok : EXIT_CODES.failed;
  }

  /** Sends a series of probes of one size. Gives up if the first two are both lost. */
  async #probeSize(peer: string, bytes: number): Promise<SizeProbeResult> {
    const { host, router } = this.#context;
    let answers = 0;
    for (let index = 0; index < SWEEP_COUNT && (index < 2 || answers > 0); index++) {
      const query = buildPingQuery({ peer, packetBytes: bytes });
      if ((await router.call(PING_ENDPOINT, query)).milliseconds !== null) answers += 1;
      await host.sleep(SWEEP_INTERVAL_MS);
    }
    return { bytes, answers };
  }

  /**
   * Searches between the largest size that got through and the next size that was lost. Returns
   * null if nothing in between gets through, or if the router already knows the limit.
   */
  async #findLargestWorkingSize(
    peer: string,
    known: readonly SizeProbeResult[],
    mtu: number,
  ): Promise<SizeProbeResult | null> {
    const results = [...known];
    for (;;) {
      const low = largestPassed(results);
      const high = Math.min(...results.map(({ bytes }) => bytes).filter((bytes) => bytes > low));
      if (low === 0 || low === mtu || high === Infinity || high - low === 1) {
        return results.slice(known.length).find(({ bytes }) => bytes === low) ?? null;
      }
      const step = Math.ceil((high - low) / SEARCH_WIDTH);
      const probes: Promise<SizeProbeResult>[] = [];
      for (let bytes = low + step; bytes < high; bytes += step) {
        probes.push(this.#probeSize(peer, bytes));
      }
      results.push(...(await Promise.all(probes)));
    }
  }

  /**
   * Returns the next hop on the route to `peer`. The router can only send its latency probes to
   * directly connected peers.
   * @throws {CliCommandError} If the peer is unreachable or is this host.
   */
  #nextHop(peer: string | null): string {
    const { localPeer } = this.#report;
    if (peer === localPeer) {
      throw new CliCommandError(
        `cannot ping ${this.#target.label}, because it is the local host`,
        EXIT_CODES.badInput,
      );
    }
    const hops = peer === null ? null : findMeshRoute(localPeer, peer, this.#report);
    const next = hops?.[1];
    if (next !== undefined) return next;
    const text = `no route to ${this.#target.label}: the host is ${this.#absenceOf(peer)}`;
    throw new CliCommandError(appendHostProblem(text, peer, this.#report));
  }

  #absenceOf(peer: string | null): string {
    return listAbsentHosts(this.#report).find((host) => host.peer === peer)?.state ?? 'unreachable';
  }

  /** Lets the router test a host that did not reply, and appends its diagnosis to `text`. */
  async #diagnoseHost(text: string, peer: string | null): Promise<string> {
    await checkLiveness(this.#context);
    return appendHostProblem(text, peer, await this.#context.router.report());
  }

  #describeLocation(peer: string): string {
    const { localPeer } = this.#report;
    const { address, label } = this.#target;
    const name = formatHostLabel(peer, this.#report);
    const what = address === null ? name : `${label} is on ${name}`;
    if (peer === localPeer) return `${address === null ? name : label} is on this host`;
    const hops = findMeshRoute(localPeer, peer, this.#report) ?? [];
    const next = hops[1];
    if (next === undefined) return what;
    const way = describeLink(getLinkDetails(next, this.#report));
    if (next === peer) return `${what}: ${way}`;
    const between = hops.slice(1, -1).map((hop) => formatHostLabel(hop, this.#report));
    const limit =
      address === null ? `; latency is measured only to the first hop, ${between[0]}` : '';
    return `${what}, through ${between.join(', ')}: ${way}${limit}`;
  }

  /**
   * Returns advice for the user when no ping was answered. If the target is a workload, this also
   * pings the workload's host, to find out whether the host or only the workload is down.
   */
  async #explainNoReply(peer: string | null): Promise<string> {
    const { address } = this.#target;
    if (address === null) return await this.#diagnoseHost('no reply from the host', peer);
    const registered = this.#report.dns?.entries.find(
      (entry) => entry.address === address && entry.tombstone === 0,
    );
    const ownerPeer = peer ?? registered?.origin ?? null;
    if (ownerPeer === null) {
      await checkLiveness(this.#context);
      const absent = listAbsentHosts(await this.#context.router.report());
      return absent.length === 0
        ? `all hosts are reachable, so no running workload has ${address}`
        : `cannot check whether ${address} is in use, because ${describeAbsentHosts(absent)}; see 'weave status'`;
    }
    const name = formatHostLabel(ownerPeer, this.#report);
    if (ownerPeer === this.#report.localPeer) {
      return `${address} is assigned on this host; run 'weave ps' to check that the workload is still running`;
    }
    const next = findMeshRoute(this.#report.localPeer, ownerPeer, this.#report)?.[1];
    if (next === undefined)
      return await this.#diagnoseHost(
        `${address} is on ${name}, but the host is ${this.#absenceOf(ownerPeer)}`,
        ownerPeer,
      );
    const { milliseconds } = await this.#context.router.call(
      PING_ENDPOINT,
      buildPingQuery({ peer: next, packetBytes: 64 }),
    );
    // The probe reaches only the next hop, so it says nothing about a host behind a relay.
    if (next !== ownerPeer) {
      const relay = formatHostLabel(next, this.#report);
      return milliseconds === null
        ? await this.#diagnoseHost(
            `${address} did not reply, and neither did ${relay}, which relays traffic to its host, ${name}`,
            next,
          )
        : `${address} did not reply; the relay ${relay} is up, so run 'weave doctor' and 'weave ps' on the workload's host, ${name}`;
    }
    return milliseconds === null
      ? await this.#diagnoseHost(
          `${address} did not reply, and neither did its host, ${name}`,
          next,
        )
      : `${address} did not reply, but its host, ${name}, is up; run 'weave ps' on that host to check that the workload is still running`;
  }
}

const formatReply = (ms: number | null): string => (ms === null ? 'no reply' : `${ms} ms`);

const formatSweepResult = (answers: number): string =>
  answers === SWEEP_COUNT
    ? 'ok'
    : answers === 0
      ? 'lost'
      : `${SWEEP_COUNT - answers} of ${SWEEP_COUNT} lost`;

const largestPassed = (results: readonly SizeProbeResult[]): number =>
  Math.max(0, ...results.filter(({ answers }) => answers > 0).map(({ bytes }) => bytes));

/** @param mtu The path MTU that the router has measured, or 0 if it is unknown. */
function summariseSweep(
  results: readonly SizeProbeResult[],
  mtu: number,
  workloadMtu: number,
  isPodNetwork: boolean,
): string {
  const most = largestPassed(results);
  if (most === 0) return "No packets get through. Run 'weave doctor'.";
  const fitting = results.filter(({ bytes }) => mtu === 0 || bytes <= mtu);
  if (fitting.some(({ bytes, answers }) => bytes <= most && answers < SWEEP_COUNT)) {
    return 'Some packets are lost at a size that gets through: the network between the hosts may be overloaded or faulty.';
  }
  if (most >= workloadMtu) return 'All packet sizes up to the workload MTU get through.';
  const finding = fitting.some(({ bytes }) => bytes > most)
    ? `Packets above ${most} bytes are lost: the path MTU between the hosts has dropped. The router adapts within seconds once workloads send larger packets, and fragments them.`
    : `Packets of up to ${most} bytes get through. Larger packets are fragmented, which reduces throughput.`;
  const suggested = Math.max(most, workloadMtu >= IPV6_MIN_MTU ? IPV6_MIN_MTU : 0);
  if (suggested >= workloadMtu) return finding;
  // All hosts need the lower MTU, because a bridge silently drops frames that exceed its own.
  const action = isPodNetwork
    ? `set WEAVE_MTU=${suggested} in the weave-net DaemonSet`
    : `run '${formatSetMtuCommand(suggested)}' on all hosts`;
  const limit = suggested > most ? ` IPv6 needs an MTU of at least ${suggested}.` : '';
  return `${finding} To lower the workload MTU, ${action}.${limit}`;
}
