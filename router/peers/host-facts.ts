/**
 * What each router says of itself on a page of the network's book: its version, which shows how far
 * an update has come, when it started, and through which of its ports frames loop.
 *
 *   started u48 (seconds since 1970) ‖ texts in UTF-8, with spaces between: version, ports
 */
import type { ReportExtras } from '../../api/report.js';
import { ByteReader, ByteWriter, fromUtf8, utf8 } from '../../core/bytes.js';
import type { Clock } from '../../core/clock.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { clip, printable } from '../../core/text.js';
import { type PageBook, SUBJECT } from '../../mesh/book/page.js';

const MAX_TEXT_CHARS = 40;
const MAX_PORTS = 4;
/** The clock was set, as on hosts that start without knowing the time. */
const CLOCK_STEP_S = 60;

export interface Facts {
  readonly version: string;
  /** Seconds since 1970, by the clock of that host. */
  readonly startedSeconds: number;
  readonly loopedPorts: readonly string[];
}

export class HostFacts {
  readonly #self: PeerName;
  readonly #book: PageBook;
  readonly #clock: Clock;
  readonly #startedMs: number;
  #own: Facts;
  /** BOUNDED by the hosts in the topology. */
  readonly #others = new Map<PeerName, Facts>();

  /** @param version of this program */
  constructor(self: PeerName, version: string, book: PageBook, clock: Clock) {
    this.#self = self;
    this.#book = book;
    this.#clock = clock;
    this.#startedMs = clock.nowMs();
    this.#own = { version, startedSeconds: Number.NEGATIVE_INFINITY, loopedPorts: [] };
    book.follow(SUBJECT.facts, {
      decode: readFacts,
      onPages: (host, [said]) => {
        if (said === undefined) this.#others.delete(host);
        else this.#others.set(host, said);
      },
    });
    this.review([]);
  }

  /** Of this host, too. */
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

  /** To be called again and again; the others hear only of changes. */
  review(ports: readonly string[]): void {
    const own = this.#own;
    const upMs = this.#clock.nowMs() - this.#startedMs;
    const startedSeconds = Math.max(0, Math.floor((this.#clock.wallMs() - upMs) / 1000));
    const loopedPorts = ports.slice(0, MAX_PORTS);
    const isSet = Math.abs(startedSeconds - own.startedSeconds) > CLOCK_STEP_S;
    if (!isSet && loopedPorts.join() === own.loopedPorts.join()) return;
    this.#own = { ...own, startedSeconds, loopedPorts };
    const texts = utf8([own.version, ...loopedPorts].join(' '));
    this.#book.write(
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
