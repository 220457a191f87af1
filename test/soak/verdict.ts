/**
 * Decides from the samples of a soak test whether a router stayed healthy under load. To detect
 * memory leaks, it fits a straight line to the memory usage. The growth along that line must not
 * exceed the statistical noise or a small fixed allowance, whichever is larger.
 */

export interface SoakSample {
  /** The time since the load started. */
  readonly seconds: number;
  readonly residentMb: number;
  readonly descriptors: number;
  /** The number of loop iterations of the data plane thread. */
  readonly rounds: number;
  readonly tapReads: number;
  readonly tapWrites: number;
  readonly datagramsReceived: number;
  /** Error counters by name. All of them must stay at zero. */
  readonly faults: Readonly<Record<string, number>>;
  /** The number of established connections. */
  readonly established: number;
}

export interface SoakCheckResult {
  readonly what: string;
  readonly ok: boolean;
  readonly detail: string;
}

/**
 * The initial fraction of a soak test that the leak checks ignore as warm-up. During this period,
 * the heap is still growing and the JIT compiler is still optimising.
 */
const WARM_UP_SHARE = 0.3;
/**
 * Soak tests shorter than this many seconds are allowed more memory growth, because the router has
 * barely finished warming up when they end.
 */
const LONG_RUN_SECONDS = 600;
const GROWTH_MB = { short: 24, long: 8 };
/** A memory growth rate within this many standard errors of zero is treated as noise. */
const NOISE = 3;
const MIN_SAMPLES = 6;
/**
 * Counters that must increase between samples. If any of them does not, the data plane loop has
 * stalled.
 */
const PROGRESS_COUNTERS = ['rounds', 'tapReads', 'tapWrites', 'datagramsReceived'] as const;

export function evaluateSoakSamples(samples: readonly SoakSample[]): SoakCheckResult[] {
  if (samples.length < MIN_SAMPLES) {
    const detail = `only ${samples.length} samples were collected, but at least ${MIN_SAMPLES} are required`;
    return [{ what: 'samples', ok: false, detail }];
  }
  const total = (samples.at(-1) as SoakSample).seconds;
  const warm = samples.filter(({ seconds }) => seconds >= total * WARM_UP_SHARE);
  return [
    checkMemoryGrowth(warm, total < LONG_RUN_SECONDS ? GROWTH_MB.short : GROWTH_MB.long),
    checkDescriptors(warm),
    checkProgress(samples),
    checkErrorCounters(samples.at(-1) as SoakSample),
    checkConnections(samples),
  ];
}

/**
 * Checks for a memory leak. The check passes if memory growth is within the statistical noise or
 * within `allowedGrowthMb`.
 * @param samples At least three samples, all taken after the warm-up.
 */
function checkMemoryGrowth(
  samples: readonly Pick<SoakSample, 'seconds' | 'residentMb'>[],
  allowedGrowthMb: number,
): SoakCheckResult {
  const fit = fitLine(samples.map(({ seconds, residentMb }) => [seconds, residentMb] as const));
  const span = (samples.at(-1)?.seconds ?? 0) - (samples[0]?.seconds ?? 0);
  const growth = fit.slope * span;
  const noise = NOISE * fit.slopeError * span;
  const rate = (fit.slope * 3600).toFixed(1);
  return {
    what: 'memory usage is stable',
    ok: growth <= Math.max(noise, allowedGrowthMb),
    detail: `memory grew by ${growth.toFixed(1)} MB in ${span.toFixed(0)} s (${rate} MB/h; noise: ${noise.toFixed(1)} MB)`,
  };
}

/**
 * Checks for file descriptor leaks. The lowest descriptor count in the second half of the samples
 * must not exceed the lowest count in the first half. Comparing minimums ignores descriptors that
 * are open only briefly, such as those for API requests.
 */
function checkDescriptors(warm: readonly SoakSample[]): SoakCheckResult {
  const middle = warm.length >> 1;
  const least = (part: readonly SoakSample[]): number =>
    Math.min(...part.map(({ descriptors }) => descriptors));
  const first = least(warm.slice(0, middle));
  const last = least(warm.slice(middle));
  return { what: 'no file descriptor leaks', ok: last <= first, detail: `${first} → ${last}` };
}

function checkProgress(samples: readonly SoakSample[]): SoakCheckResult {
  for (let i = 1; i < samples.length; i++) {
    const before = samples[i - 1] as SoakSample;
    const after = samples[i] as SoakSample;
    const stuck = PROGRESS_COUNTERS.find((counter) => after[counter] <= before[counter]);
    if (stuck !== undefined) {
      const detail = `the ${stuck} counter stopped increasing at ${after.seconds.toFixed(0)} s`;
      return { what: 'no data plane stalls', ok: false, detail };
    }
  }
  const last = samples.at(-1) as SoakSample;
  const detail = `${last.rounds} loop iterations, ${last.tapReads} TAP reads, ${last.tapWrites} TAP writes`;
  return { what: 'no data plane stalls', ok: true, detail };
}

function checkErrorCounters(last: SoakSample): SoakCheckResult {
  const found = Object.entries(last.faults).filter(([, count]) => count > 0);
  const detail = found.map(([name, count]) => `${name} ${count}`).join(', ') || 'none';
  return { what: 'no data plane errors', ok: found.length === 0, detail };
}

function checkConnections(samples: readonly SoakSample[]): SoakCheckResult {
  const lost = samples.filter(({ established }) => established === 0).length;
  return {
    what: 'the connection stays up',
    ok: lost === 0,
    detail: `${lost} samples had no established connection`,
  };
}

/** Fits a least-squares line to [x, y] points. Requires at least three distinct x values. */
export function fitLine(points: readonly (readonly [number, number])[]): {
  readonly slope: number;
  readonly slopeError: number;
} {
  const count = points.length;
  const meanX = points.reduce((sum, [x]) => sum + x, 0) / count;
  const meanY = points.reduce((sum, [, y]) => sum + y, 0) / count;
  let xx = 0;
  let xy = 0;
  for (const [x, y] of points) {
    xx += (x - meanX) ** 2;
    xy += (x - meanX) * (y - meanY);
  }
  const slope = xy / xx;
  let rest = 0;
  for (const [x, y] of points) rest += (y - meanY - slope * (x - meanX)) ** 2;
  return { slope, slopeError: Math.sqrt(rest / (count - 2) / xx) };
}
