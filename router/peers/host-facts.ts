/**
 * Publishes this router's version, start time and looping bridge ports in the record store, and
 * collects the same information from other routers. The record format is:
 *
 *   start time u48 (Unix seconds) ‖ space-separated UTF-8 strings: version, then port names
 */
import type { ReportExtras } from '../../api/report.js';
import { ByteReader, ByteWriter, fromUtf8, utf8 } from '../../core/bytes.js';
import type { Clock } from '../../core/clock.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { clip, printable } from '../../core/text.js';
import { type PageBook, SUBJECT } from '../../mesh/book/page.js';

const MAX_TEXT_CHARS = 40;
const MAX_PORTS = 4;
/**
 * The start time is republished if the wall clock steps by more than this, for example on the first
 * NTP sync.
 */
const CLOCK_STEP_S = 60;

export interface Facts {
  readonly version: string;
  /** The start time in Unix seconds, according to that host's clock. */
  readonly startedSeconds: number;
  readonly loopedPorts: readonly string[];
}

export class HostFacts {
  readonly #self: PeerName;
  readonly #records: PageBook;
  readonly #clock: Clock;
  readonly #startedMs: number;
  #own: Facts;
  /** The records of other routers. BOUNDED by the number of hosts in the topology. */
  readonly #others = new Map<PeerName, Facts>();

  constructor(self: PeerName, version: string, book: PageBook, clock: Clock) {
    this.#self = self;
    this.#records = book;
    this.#clock = clock;
    this.#startedMs = clock.nowMs();
    this.#own = { version, startedSeconds: Number.NEGATIVE_INFINITY, loopedPorts: [] };
    book.follow(SUBJECT.facts, {
      decode: readFacts,
      onPages: (host, [record]) => {
        if (record === undefined) this.#others.delete(host);
        else this.#others.set(host, record);
      },
    });
    this.review([]);
  }

  /** The information about every router, including the local one. */
  get all(): ReadonlyMap<PeerName, Facts> {
    return new Map([...this.#others, [this.#self, this.#own]]);
  }

  /** Returns the version and uptime of each router, for the report. */
  report(): NonNullable<ReportExtras['Routers']> {
    const nowSeconds = Math.floor(this.#clock.wallMs() / 1000);
    return [...this.all].map(([peer, { version, startedSeconds }]) => ({
      Peer: formatPeerName(peer),
      Version: version,
      UptimeSeconds: Math.max(0, nowSeconds - startedSeconds),
    }));
  }

  /**
   * Republishes the local record if the looping ports or the start time have changed. Call it
   * periodically.
   */
  review(ports: readonly string[]): void {
    const own = this.#own;
    const upMs = this.#clock.nowMs() - this.#startedMs;
    const startedSeconds = Math.max(0, Math.floor((this.#clock.wallMs() - upMs) / 1000));
    const loopedPorts = ports.slice(0, MAX_PORTS);
    const hasClockStepped = Math.abs(startedSeconds - own.startedSeconds) > CLOCK_STEP_S;
    if (!hasClockStepped && loopedPorts.join() === own.loopedPorts.join()) return;
    this.#own = { ...own, startedSeconds, loopedPorts };
    const texts = utf8([own.version, ...loopedPorts].join(' '));
    this.#records.write(
      SUBJECT.facts,
      0,
      new ByteWriter().u48be(startedSeconds).bytes(texts).finish(),
    );
  }
}

function readFacts(content: Uint8Array): Facts {
  const reader = new ByteReader(content);
  const startedSeconds = reader.u48be();
  const [version = '', ...loopedPorts] = fromUtf8(reader.bytes(reader.remaining))
    .split(' ', 1 + MAX_PORTS)
    .map((text) => printable(clip(text, MAX_TEXT_CHARS)));
  return { version, startedSeconds, loopedPorts };
}
