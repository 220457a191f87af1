/** Measures traffic interruptions from the output of a continuous ping. */
import { closeSync, fstatSync, openSync, readSync } from 'node:fs';
import type { BackgroundProcess } from '../lab/lab.ts';
import { waitFor } from '../wait.ts';

const PING_INTERVAL_MS = 20;
const REPLY_DEADLINE_MS = 5_000;

export const pingArguments = (address: string): readonly string[] => [
  ...['ping', '-D', '-n', '-i', `${PING_INTERVAL_MS / 1000}`, address],
];

interface Answer {
  readonly atMs: number;
  readonly seq: number;
  readonly roundTripMs: number;
}

const ANSWER = /^\[([\d.]+)\] .*icmp_seq=(\d+) ttl=.*time=([\d.]+)/;

/**
 * Returns the outage between two replies: the time covered by lost requests plus the second reply's
 * RTT.
 */
function pauseBetween(before: Answer, after: Answer): number {
  const ms = after.atMs - before.atMs;
  const steps = Math.max(after.seq - before.seq, 1);
  return Math.round(Math.min(ms, (ms * (steps - 1)) / steps + after.roundTripMs));
}

export class PingStream {
  readonly #ping: BackgroundProcess;
  readonly #answers: Answer[] = [];
  /** Number of bytes already read from the log. */
  #offset = 0;
  /** The incomplete last line from the previous read. */
  #rest = '';

  /** Wraps a process that was started with `pingArguments`. */
  constructor(ping: BackgroundProcess) {
    this.#ping = ping;
  }

  /** Returns the sequence numbers of the replies, in order of arrival. */
  answered(): number[] {
    return this.#read().map(({ seq }) => seq);
  }

  /** Returns the number of replies received after `sinceMs` (Unix milliseconds). */
  countSince(sinceMs: number): number {
    return this.#read().filter(({ atMs }) => atMs > sinceMs).length;
  }

  /** Returns the time of the first reply after `sinceMs` (Unix milliseconds), or Infinity. */
  firstReplyAfterMs(sinceMs: number): number {
    return this.#read().find(({ atMs }) => atMs > sinceMs)?.atMs ?? Infinity;
  }

  /** Waits for a new reply. An interruption is only measured once a reply has ended it. */
  async waitForReply(): Promise<void> {
    const sinceMs = Date.now();
    await waitFor('a ping reply', REPLY_DEADLINE_MS, () => this.countSince(sinceMs) > 0);
  }

  stop(): void {
    this.#ping.kill('SIGKILL');
  }

  /** Returns, for each lost request, the time of the next reply (Unix milliseconds). */
  lossTimesMs(): number[] {
    return this.#read()
      .toSorted((a, b) => a.seq - b.seq)
      .flatMap(({ seq, atMs }, i, sorted) => {
        const lost = Math.max(0, seq - (sorted[i - 1]?.seq ?? seq) - 1);
        return Array<number>(lost).fill(atMs);
      });
  }

  /** Returns the duration of the longest run of lost requests. */
  longestLossMs(): number {
    const answered = this.answered();
    const gaps = answered.map((seq, i) => seq - (answered[i - 1] ?? seq - 1) - 1);
    return Math.max(0, ...gaps) * PING_INTERVAL_MS;
  }

  /** Returns the longest interruption, counting both lost and delayed requests. */
  longestPauseMs(): number {
    return this.longestPause().ms;
  }

  /**
   * Returns the longest interruption and its start time. Gaps in which `ping` was starved of CPU
   * and sent nothing are not counted.
   * @param sinceMs Replies before this time (Unix milliseconds) are ignored.
   */
  longestPause(sinceMs = 0): { readonly ms: number; readonly startedAtMs: number } {
    let longest = { ms: 0, startedAtMs: sinceMs };
    let last: Answer | null = null;
    for (const answer of this.#read()) {
      if (answer.atMs < sinceMs) continue;
      const ms = last === null ? 0 : pauseBetween(last, answer);
      if (ms > longest.ms) longest = { ms, startedAtMs: last?.atMs ?? answer.atMs };
      last = answer;
    }
    return longest;
  }

  /**
   * Returns all replies so far. Reads the log incrementally, because a stream can run for an hour.
   */
  #read(): readonly Answer[] {
    using stack = new DisposableStack();
    const file = stack.adopt(openSync(this.#ping.logPath, 'r'), closeSync);
    const bytes = Buffer.alloc(fstatSync(file).size - this.#offset);
    this.#offset += readSync(file, bytes, 0, bytes.length, this.#offset);
    const lines = (this.#rest + bytes.toString('latin1')).split('\n');
    this.#rest = lines.pop() ?? '';
    for (const line of lines) {
      const [, at, seq, time] = ANSWER.exec(line) ?? [];
      if (at === undefined) continue;
      const roundTripMs = Number(time);
      this.#answers.push({ atMs: Number(at) * 1000, seq: Number(seq), roundTripMs });
    }
    return this.#answers;
  }
}
