/**
 * Round trips between all hosts, for the matrix of the status page: each host says on a page of the
 * network's book what it has measured. It does so in steps of a quarter, and rarely, so an idle
 * network stays quiet. The router only passes these pages on: api/overview.ts has their form.
 */
import { type NetworkPast, ROUND_TRIP } from '../api/overview.js';
import { ByteWriter } from '../core/bytes.js';
import { formatPeerName, type PeerName, parsePeerName } from '../core/peer-name.js';
import { type PageBook, SUBJECT } from '../mesh/book/page.js';

const { leastMs: LEAST_MS, step: STEP } = ROUND_TRIP;
/** Three steps are nearly twice as much. */
const WORTH_TELLING = 3;
const INTERVAL_MS = 10 * 60_000;
/** After the start, until most connections are measured. */
const FIRST_MS = 30_000;

type Steps = ReadonlyMap<PeerName, number>;

const stepOf = (milliseconds: number): number =>
  Math.min(255, Math.max(0, Math.round(Math.log(milliseconds / LEAST_MS) / Math.log(STEP))));

export class RoundTrips {
  readonly #book: PageBook;
  /** BOUNDED by the book, which has one page for each host. */
  readonly #others = new Map<PeerName, Uint8Array>();
  #told: Steps = new Map();
  #nextMs: number;

  constructor(book: PageBook, nowMs: number) {
    this.#book = book;
    this.#nextMs = nowMs + FIRST_MS;
    book.follow(SUBJECT.roundTrips, {
      decode: (content) => content,
      onPages: (host, [said]) => {
        if (said === undefined) this.#others.delete(host);
        else this.#others.set(host, said);
      },
    });
  }

  /** To be called again and again. @param measured by peer name; null: not known */
  measured(measured: ReadonlyMap<string, number | null>, nowMs: number): void {
    if (nowMs < this.#nextMs) return;
    const steps = new Map(this.#told);
    for (const [name, milliseconds] of measured) {
      if (milliseconds !== null) steps.set(parsePeerName(name), stepOf(milliseconds));
    }
    for (const peer of steps.keys()) if (!measured.has(formatPeerName(peer))) steps.delete(peer);
    const isSame = ([peer, step]: [PeerName, number]): boolean =>
      Math.abs(step - (this.#told.get(peer) ?? Infinity)) < WORTH_TELLING;
    if (steps.size === this.#told.size && [...steps].every(isSame)) return;
    const writer = new ByteWriter();
    for (const [peer, step] of steps) writer.u48be(peer).u8(step);
    this.#book.write(SUBJECT.roundTrips, 0, writer.finish());
    this.#told = steps;
    this.#nextMs = nowMs + INTERVAL_MS;
  }

  report(): NetworkPast['roundTrips'] {
    return Object.fromEntries(
      [...this.#others].map(([from, page]) => [
        formatPeerName(from),
        Buffer.from(page).toString('base64'),
      ]),
    );
  }
}
