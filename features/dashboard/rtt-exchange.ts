/**
 * Shares RTT measurements between all hosts, so that the dashboard can show the RTT between any two
 * hosts. Each host publishes its own measurements in the replicated record store. To limit gossip
 * traffic, values are rounded to steps of 25% and are republished rarely.
 *
 * The router passes other hosts' measurements to the browser without decoding them. Their format is
 * described in lib/api/network-overview.ts.
 */
import { type NetworkHistory, RTT_ENCODING } from '../../lib/api/network-overview.ts';
import { ByteWriter } from '../../lib/core/bytes.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../lib/core/peer-name.ts';
import {
  HOST_RECORD_TYPE,
  keepOnePerHost,
  type RecordPubSub,
} from '../../mesh/records/signed-record.ts';

const { leastMs: LEAST_MS, step: STEP } = RTT_ENCODING;
/**
 * RTTs are only republished if one of them has changed by at least this many steps. Each step is a
 * factor of 1.25, so three steps mean that the RTT has almost doubled or halved.
 */
const MIN_CHANGE_STEPS = 3;
const INTERVAL_MS = 10 * 60_000;
/**
 * How long to wait after startup before publishing RTTs for the first time, so that most
 * connections have been measured by then.
 */
const FIRST_MS = 30_000;

type Steps = ReadonlyMap<PeerName, number>;

const stepOf = (milliseconds: number): number =>
  Math.min(255, Math.max(0, Math.round(Math.log(milliseconds / LEAST_MS) / Math.log(STEP))));

export class RttExchange {
  readonly #records: RecordPubSub;
  /**
   * The latest RTT measurements that each remote host has published, still in encoded form. The map
   * has at most one entry per host.
   */
  readonly #encodedRttsByPeer = new Map<PeerName, Uint8Array>();
  #publishedRtts: Steps = new Map();
  #nextPublishAtMs: number;

  constructor(records: RecordPubSub, nowMs: number) {
    this.#records = records;
    this.#nextPublishAtMs = nowMs + FIRST_MS;
    records.subscribe(
      HOST_RECORD_TYPE.roundTrips,
      keepOnePerHost(this.#encodedRttsByPeer, (content) => content),
    );
  }

  /**
   * Publishes the local RTTs if they have changed significantly. Call it periodically.
   * @param measured The RTT in milliseconds by peer name, or null where it is unknown.
   */
  publish(measured: ReadonlyMap<string, number | null>, nowMs: number): void {
    if (nowMs < this.#nextPublishAtMs) return;
    const steps = new Map(this.#publishedRtts);
    for (const [name, milliseconds] of measured) {
      if (milliseconds !== null) steps.set(parsePeerName(name), stepOf(milliseconds));
    }
    for (const peer of steps.keys()) if (!measured.has(formatPeerName(peer))) steps.delete(peer);
    const isSame = ([peer, step]: [PeerName, number]): boolean =>
      Math.abs(step - (this.#publishedRtts.get(peer) ?? Infinity)) < MIN_CHANGE_STEPS;
    if (steps.size === this.#publishedRtts.size && [...steps].every(isSame)) return;
    const writer = new ByteWriter();
    for (const [peer, step] of steps) writer.u48be(peer).u8(step);
    this.#records.publish(HOST_RECORD_TYPE.roundTrips, 0, writer.finish());
    this.#publishedRtts = steps;
    this.#nextPublishAtMs = nowMs + INTERVAL_MS;
  }

  report(): NetworkHistory['roundTrips'] {
    return Object.fromEntries(
      [...this.#encodedRttsByPeer].map(([from, record]) => [
        formatPeerName(from),
        Buffer.from(record).toString('base64'),
      ]),
    );
  }
}
