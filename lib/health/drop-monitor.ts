/**
 * Turns readings of the drop counters into problems. A loss is a problem only while it goes on, so
 * a burst of any size, as when a link comes up or a sender discovers the path MTU, is none.
 */

import {
  causesAt,
  DROP_CAUSES,
  type DropCause,
  type DropCounts,
  type DropSite,
  type Loss,
} from '../core/drop-causes.ts';
import { formatDuration } from '../core/duration.ts';
import { areaOf, type Problem, type ProblemKind } from '../core/problem.ts';
import { NOT_DELIVERED, PATH_MTU, TRAFFIC_LIMITED } from './problems.ts';

/** Shorter intervals are merged, so that frequent reports cannot make a burst look persistent. */
const MIN_INTERVAL_MS = 2000;
/** A run is a problem from this many intervals with drops, and this many drops after the first. */
const MIN_INTERVALS = 4;
const MIN_LATER_DROPS = 10;
/** The share of the traffic above which drops are more than congestion control needs. */
const MAX_CONGESTION_SHARE = 0.1;

/**
 * Each problem, and the time without drops that ends its run. A sender that the path MTU has
 * stalled retransmits at long intervals.
 */
const KINDS: Readonly<Record<Loss['code'], { kind: ProblemKind; quietMs: number }>> = {
  'not-delivered': { kind: NOT_DELIVERED, quietMs: 20_000 },
  'traffic-limited': { kind: TRAFFIC_LIMITED, quietMs: 20_000 },
  'path-mtu': { kind: PATH_MTU, quietMs: 90_000 },
};

const LOSSES = (Object.keys(DROP_CAUSES) as DropSite[]).flatMap((site) =>
  Object.entries(causesAt(site)).flatMap(([reason, cause]) =>
    cause.kind === 'loss' ? { site, reason, cause, subject: `drops/${site}/${reason}` } : [],
  ),
);

/** The data plane's totals, against which congestion is judged. */
export interface TrafficTotals {
  readonly frames: number;
  /** The received datagrams that were not from a peer. */
  readonly junkDatagrams: number;
}

const NO_TRAFFIC: TrafficTotals = { frames: 0, junkDatagrams: 0 };

interface Reading extends TrafficTotals {
  readonly atMs: number;
  readonly drops: number;
}

/** A series of intervals with drops, without a long pause. */
interface Run {
  readonly startMs: number;
  readonly lastMs: number;
  readonly intervals: number;
  /** The drops after the first interval. */
  readonly laterDrops: number;
}

export class DropMonitor {
  /** The latest reading of each loss and its run, keyed by subject. */
  readonly #readings = new Map<string, Reading>();
  readonly #runs = new Map<string, Run>();

  /** Whether any loss has occurred recently, so that readings should be frequent. */
  get hasRecentDrops(): boolean {
    return this.#runs.size > 0;
  }

  /** Records readings. The first one of a counter is its baseline, because counters outlive us. */
  record(counts: DropCounts, nowMs: number, traffic = NO_TRAFFIC): void {
    for (const { site, reason, cause, subject } of LOSSES) {
      if (counts[site] === undefined) continue;
      const before = this.#readings.get(subject);
      if (before !== undefined && nowMs - before.atMs < MIN_INTERVAL_MS) continue;
      const now = { ...traffic, atMs: nowMs, drops: counts[site][reason] ?? 0 };
      this.#readings.set(subject, now);
      const run = this.#runs.get(subject);
      if (before !== undefined && isLoss(reason, cause, before, now))
        this.#runs.set(subject, extendRun(run, now.drops - before.drops, nowMs));
      else if (run !== undefined && nowMs - run.lastMs >= KINDS[cause.code].quietMs)
        this.#runs.delete(subject);
    }
  }

  problems(): Problem[] {
    return LOSSES.flatMap(({ reason, cause, subject }) => {
      const run = this.#runs.get(subject);
      if (run === undefined || run.intervals < MIN_INTERVALS) return [];
      if (run.laterDrops < MIN_LATER_DROPS) return [];
      const amount = `${run.laterDrops} in ${formatDuration(run.lastMs - run.startMs)}`;
      const text = `this host keeps losing ${cause.text} (${reason}: ${amount})`;
      return KINDS[cause.code].kind.create(subject, text, cause.advice);
    });
  }
}

const extendRun = (run: Run | undefined, drops: number, nowMs: number): Run =>
  run === undefined
    ? { startMs: nowMs, lastMs: nowMs, intervals: 1, laterDrops: 0 }
    : { ...run, lastMs: nowMs, intervals: run.intervals + 1, laterDrops: run.laterDrops + drops };

/** Returns whether the drops between two readings are more than normal operation causes. */
function isLoss(reason: string, cause: DropCause & Loss, before: Reading, now: Reading): boolean {
  const drops = now.drops - before.drops;
  if (drops <= ((cause.minPerSecond ?? 0) * (now.atMs - before.atMs)) / 1000) return false;
  if (!cause.isCongestion) return true;
  const frames = now.frames - before.frames;
  // The kernel drops datagrams unread, so an overflow consists mostly of whatever arrives most.
  const junk = now.junkDatagrams - before.junkDatagrams;
  if (reason === 'socket-overflow' && junk > frames * MAX_CONGESTION_SHARE) return false;
  return drops > (frames + drops) * MAX_CONGESTION_SHARE;
}

/** Leaves out each loss that a problem of another kind in the list explains. */
export function removeExplainedDrops(problems: readonly Problem[]): Problem[] {
  const others = problems.filter((problem) => areaOf(problem) !== 'drops');
  const codes = new Set(others.map(({ code }) => code));
  const explained = LOSSES.filter(({ cause }) => cause.unless?.some((code) => codes.has(code)));
  return problems.filter(
    (problem) => !explained.some(({ subject }) => subject === problem.subject),
  );
}
