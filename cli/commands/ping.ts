/** `weave ping`: whether a host or a workload can be reached over the overlay, and how well. */
import { ENDPOINT_LOOKUP, type Endpoint, hostLabel } from '../../api/find-endpoint.js';
import {
  MAX_PING_BYTES,
  MIN_PING_BYTES,
  PING,
  type PingTarget,
  pingQuery,
} from '../../api/ping.js';
import type { Report } from '../../api/report.js';
import type { Command, CommandContext } from '../command-interface.js';
import { CommandFailure, EXIT, UsageFailure } from '../exit.js';
import { describeLeg, detailsOf, routeBetween } from '../mesh-path.js';
import { expectOneWord, parseWords } from '../parse-words.js';

const DEFAULT_COUNT = 4;
const MAX_COUNT = 10_000;
const DEFAULT_BYTES = 64;
const SWEEP_COUNT = 5;
/** What most ways take, the least that IPv6 needs, and the usual MTU of workloads. */
const SWEEP_BYTES = [64, 512, 1024, 1280, 1376];
const SWEEP_INTERVAL_MS = 20;

export const ping: Command = {
  name: 'ping',
  summary: 'measure latency, loss and packet size to a host or workload',
  usage: ['ping [OPTION...] HOST', 'ping [OPTION...] ADDRESS|WORKLOAD|NAME'],
  options: [
    ['HOST', 'a peer, by nickname, peer name or IP address'],
    ['ADDRESS', 'an overlay address, the name of a workload or a DNS name'],
    ['--count N', `number of probes (default: ${DEFAULT_COUNT})`],
    ['--interval SECONDS', 'between probes (default: 1)'],
    ['--size BYTES', `length of the packets (default: ${DEFAULT_BYTES}; hosts only)`],
    ['--sweep', 'find the largest packet that gets through'],
  ],
  async run(words, context) {
    const { positionals, switches, values } = await parseWords(words, {
      switches: ['sweep'],
      values: ['count', 'interval', 'size'],
    });
    const word = expectOneWord(positionals, 'a host, an address or a workload');
    const number = (name: string, usual: number, least: number, most: number): number =>
      numberOf(name, values.get(name)?.at(-1), usual, least, most);
    const count = Math.round(number('count', DEFAULT_COUNT, 1, MAX_COUNT));
    const intervalMs = 1000 * number('interval', 1, 0.01, 3600);
    const bytes = Math.round(number('size', DEFAULT_BYTES, MIN_PING_BYTES, MAX_PING_BYTES));
    const { router } = context;
    const [report, target] = await Promise.all([
      router.report(),
      router.call(ENDPOINT_LOOKUP, { name: word }),
    ]);
    const run = new Run(context, report, target);
    if (switches.has('sweep')) return await run.sweep();
    return await run.series(count, intervalMs, bytes);
  },
};

/** @throws {UsageFailure} */
function numberOf(
  name: string,
  text: string | undefined,
  usual: number,
  least: number,
  most: number,
): number {
  if (text === undefined) return usual;
  const value = text.trim() === '' ? Number.NaN : Number(text);
  if (value >= least && value <= most) return value;
  throw new UsageFailure(`--${name}: expected a number from ${least} to ${most}, got "${text}"`);
}

interface SweepResult {
  readonly bytes: number;
  readonly answers: number;
}

class Run {
  readonly #context: CommandContext;
  readonly #report: Report;
  readonly #target: Endpoint;

  constructor(context: CommandContext, report: Report, target: Endpoint) {
    this.#context = context;
    this.#report = report;
    this.#target = target;
  }

  async series(count: number, intervalMs: number, bytes: number): Promise<number> {
    const { host, router, json, stdout } = this.#context;
    const { address, label } = this.#target;
    let { peer } = this.#target;
    const probe: PingTarget =
      address === null ? { peer: this.#neighbour(peer), packetBytes: bytes } : { address };
    const times: (number | null)[] = [];
    if (!json && peer !== null) stdout(`${this.#placeOf(peer)}\n`);
    for (let index = 0; index < count; index++) {
      if (index > 0) await host.sleep(intervalMs);
      const reply = await router.call(PING, pingQuery(probe));
      times.push(reply.milliseconds);
      if (!json && peer === null && reply.peer !== null) stdout(`${this.#placeOf(reply.peer)}\n`);
      peer ??= reply.peer;
      if (!json) stdout(`${answerText(reply.milliseconds)}\n`);
    }
    const answered = times.filter((ms) => ms !== null).sort((a, b) => a - b);
    const lossPercent = Math.round((1000 * (count - answered.length)) / count) / 10;
    const advice = answered.length === 0 ? await this.#explainSilence(peer) : null;
    const summary = {
      target: label,
      address,
      peer,
      probes: count,
      answers: answered.length,
      lossPercent,
      least: answered[0] ?? null,
      median: answered[answered.length >> 1] ?? null,
      most: answered.at(-1) ?? null,
    };
    const way = peer === null ? null : detailsOf(peer, this.#report);
    if (json) stdout(`${JSON.stringify({ ...summary, way, milliseconds: times, advice })}\n`);
    else {
      const { least, median, most } = summary;
      const figures = least === null ? '' : `; min ${least}, median ${median}, max ${most} ms`;
      stdout(`${count} ${count === 1 ? 'probe' : 'probes'}, ${lossPercent} % loss${figures}\n`);
      if (advice !== null) stdout(`${advice}\n`);
    }
    return answered.length > 0 ? EXIT.ok : EXIT.failed;
  }

  /** Between the hosts, where packets may be too large for the way. */
  async sweep(): Promise<number> {
    const { host, router, json, stdout } = this.#context;
    const { address } = this.#target;
    let { peer } = this.#target;
    if (peer === null && address !== null) ({ peer } = await router.call(PING, { address }));
    if (peer === null) {
      const text = `no reply from ${this.#target.label}, so its host is unknown`;
      throw new CommandFailure(EXIT.failed, text);
    }
    const neighbour = this.#neighbour(peer);
    const mtu = detailsOf(neighbour, this.#report)?.mtu ?? 0;
    const sizes = [...new Set([...SWEEP_BYTES, ...(mtu > 0 && mtu < 65_000 ? [mtu] : [])])];
    const results: SweepResult[] = [];
    if (!json) stdout(`${this.#placeOf(peer)}\n`);
    for (const bytes of sizes.sort((a, b) => a - b)) {
      let answers = 0;
      for (let index = 0; index < SWEEP_COUNT; index++) {
        const { milliseconds } = await router.call(
          PING,
          pingQuery({ peer: neighbour, packetBytes: bytes }),
        );
        if (milliseconds !== null) answers += 1;
        // The rest would only take time.
        else if (index === 1 && answers === 0) break;
        await host.sleep(SWEEP_INTERVAL_MS);
      }
      results.push({ bytes, answers });
      if (!json) stdout(`${String(bytes).padStart(6)} bytes: ${sweepText(answers)}\n`);
    }
    const verdict = verdictOf(results, mtu);
    if (json) stdout(`${JSON.stringify({ peer, mtu, sizes: results, verdict })}\n`);
    else stdout(`${verdict}\n`);
    return results.some(({ answers }) => answers > 0) ? EXIT.ok : EXIT.failed;
  }

  /** The router to which probes go. @throws {CommandFailure} if the peer can't be reached. */
  #neighbour(peer: string | null): string {
    const { Name: own } = this.#report.Router;
    if (peer === own) {
      throw new CommandFailure(EXIT.badInput, `${this.#target.label} is this host itself`);
    }
    const hops = peer === null ? null : routeBetween(own, peer, this.#report);
    const next = hops?.[1];
    if (next !== undefined) return next;
    throw new CommandFailure(
      EXIT.failed,
      `no route to ${this.#target.label}: ${this.#whyNot(peer)}`,
    );
  }

  #whyNot(peer: string | null): string {
    const { Router, WeaveNet } = this.#report;
    const index = WeaveNet?.Connections.findIndex(({ Peer }) => Peer === peer) ?? -1;
    const info = Router.Connections?.[index]?.Info.trim() ?? '';
    const reason = info === '' ? 'no connection works' : info;
    return `${reason}; run 'weave doctor' for a remedy`;
  }

  #placeOf(peer: string): string {
    const { Name: own } = this.#report.Router;
    const { address, label } = this.#target;
    const name = hostLabel(peer, this.#report);
    const what = address === null ? name : `${label} is on ${name}`;
    if (peer === own) return `${address === null ? name : label} is on this host`;
    const hops = routeBetween(own, peer, this.#report) ?? [];
    const next = hops[1];
    if (next === undefined) return what;
    const way = describeLeg(detailsOf(next, this.#report));
    if (next === peer) return `${what}: ${way}`;
    const between = hops.slice(1, -1).map((hop) => hostLabel(hop, this.#report));
    const limit = address === null ? `; measured up to ${between[0]}` : '';
    return `${what}, through ${between.join(', ')}: ${way}${limit}`;
  }

  /** Tells whether the host or the workload is at fault. */
  async #explainSilence(peer: string | null): Promise<string> {
    const { address } = this.#target;
    if (address === null) return "no reply from the host; run 'weave doctor'";
    const registered = this.#report.DNS?.Entries?.find(
      ({ Address, Tombstone }) => Address === address && Tombstone === 0,
    );
    const home = peer ?? registered?.Origin ?? null;
    if (home === null)
      return "the address isn't in use, or its host is out of reach; see 'weave status'";
    const name = hostLabel(home, this.#report);
    if (home === this.#report.Router.Name) {
      return "it belongs to this host. Is the workload still running? 'weave ps' lists all";
    }
    const next = routeBetween(this.#report.Router.Name, home, this.#report)?.[1];
    if (next === undefined)
      return `it belongs to ${name}, which is out of reach: ${this.#whyNot(home)}`;
    const { milliseconds } = await this.#context.router.call(
      PING,
      pingQuery({ peer: next, packetBytes: 64 }),
    );
    return milliseconds === null
      ? `it belongs to ${name}, which doesn't reply either; run 'weave doctor'`
      : `it belongs to ${name}, which replies. Is the workload still running there? See 'weave ps'`;
  }
}

const answerText = (ms: number | null): string => (ms === null ? 'no reply' : `${ms} ms`);

const sweepText = (answers: number): string =>
  answers === SWEEP_COUNT
    ? 'ok'
    : answers === 0
      ? 'lost'
      : `${SWEEP_COUNT - answers} of ${SWEEP_COUNT} lost`;

function verdictOf(results: readonly SweepResult[], mtu: number): string {
  const passed = results.filter(({ answers }) => answers > 0).map(({ bytes }) => bytes);
  const most = Math.max(0, ...passed);
  if (most === 0) return "Nothing gets through. Run 'weave doctor'.";
  const fitting = results.filter(({ bytes }) => mtu === 0 || bytes <= mtu);
  if (fitting.every(({ answers }) => answers === SWEEP_COUNT)) {
    return mtu === 0 || mtu >= 1376
      ? 'Packets of all sizes that workloads use get through.'
      : `Packets up to ${mtu} bytes get through. Larger ones are fragmented, which is slow.`;
  }
  const lost = fitting.filter(({ bytes, answers }) => answers === 0 && bytes > most);
  return lost.length > 0
    ? `Packets above ${most} bytes are lost: the path MTU between the hosts has dropped. The router ` +
        `adapts within seconds. If it doesn't, set 'mtu: ${most}' in /etc/weave/weave.yaml.`
    : 'Some packets of every size are lost: the network between the hosts is overloaded or faulty.';
}
