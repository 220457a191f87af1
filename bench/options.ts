/** Parses the command-line options of `npm run bench` and defines the duration of each test. */
import { parseArgs } from 'node:util';

export interface BenchOptions {
  /**
   * The maximum number of times that the whole benchmark is repeated. Each repetition (round)
   * measures every selected overlay once.
   */
  readonly rounds: number;
  /**
   * The time limit for the whole benchmark, in minutes. A further repetition is not started if it
   * would probably exceed the limit.
   */
  readonly maxMinutes: number;
  /**
   * The overlays to measure, given by ID (such as `tinc`) or by group (such as `baseline`). An
   * empty list selects all overlays.
   */
  readonly only: readonly string[];
  /**
   * Whether to use an MTU of 9000 on the underlay and 8900 on workloads, instead of 1500 and 1376.
   */
  readonly jumbo: boolean;
  readonly quick: boolean;
  /** Whether to also measure the non-default variants of the Weave Net data path. */
  readonly engines: boolean;
  /** Whether to also run the microbenchmarks. */
  readonly micro: boolean;
  readonly microOnly: boolean;
  /** Whether to also measure links with packet loss, delay and reordering. */
  readonly impaired: boolean;
  readonly impairedOnly: boolean;
  /** Whether to also run the application tests. */
  readonly apps: boolean;
  readonly appsOnly: boolean;
  /** The commit to compare this checkout with, instead of the other overlays. */
  readonly against: string | null;
  readonly outputDirectory: string | null;
  /** Whether to exit with status 1 if a result is worse than its regression floor. */
  readonly check: boolean;
}

/** The durations and packet counts of the individual tests. */
export interface TestDurations {
  /**
   * How long to wait between starting an overlay and beginning the warm-up. V8 spends noticeable
   * CPU time on garbage collection for up to 12 seconds after a router starts. The delay keeps that
   * work out of the measurements.
   */
  readonly settleMs: number;
  /** How often the tests of TCP throughput and of frame rates are repeated in a round. */
  readonly turns: number;
  readonly tcpSeconds: number;
  readonly manyStreamsSeconds: number;
  readonly floodSeconds: number;
  readonly pacedSeconds: number;
  readonly pings: number;
}

const FULL: TestDurations = {
  settleMs: 9_000,
  turns: 1,
  tcpSeconds: 5,
  manyStreamsSeconds: 4,
  floodSeconds: 2,
  pacedSeconds: 2,
  pings: 3000,
};
const QUICK: TestDurations = {
  settleMs: 1_500,
  turns: 1,
  tcpSeconds: 3,
  manyStreamsSeconds: 2,
  floodSeconds: 1,
  pacedSeconds: 1,
  pings: 1000,
};
/** A shared machine's speed changes within seconds, so two builds alternate in short turns. */
const COMPARING: TestDurations = {
  ...FULL,
  turns: 8,
  tcpSeconds: 2,
  manyStreamsSeconds: 2,
  floodSeconds: 1,
};

export const WORKLOAD_MTU = 1376;
export const JUMBO_WORKLOAD_MTU = 8900;

export const USAGE = `usage: npm run bench -- [apps | impaired] [options]
  apps              run only the application tests, and print the results
  impaired          measure only links with loss, delay and reordering, and print the results
  --against COMMIT  compare this checkout with another commit, and print the ratios
  --quick           run one round with shorter measurements
  --rounds N        maximum number of rounds (3)
  --minutes N       time budget in minutes; skip rounds that would exceed it (23)
  --only LIST       comma-separated ids or groups: baseline, field, ours, tinc, ours-aes, ...
  --engines         also measure the non-default variants of the Weave Net data path
  --jumbo           workload MTU 8900 over an underlay MTU of 9000 (default: 1376 over 1500)
  --no-apps         skip the application tests
  --no-impaired     skip the impaired links
  --no-micro        skip the microbenchmarks
  --micro           run only the microbenchmarks
  --out DIRECTORY   output directory for latest.json and latest.svg (bench/results)
  --check           exit with status 1 if a result is worse than its regression floor
  --list            list the systems and the programs that they need
`;

export type ParsedBenchCommand =
  | { readonly kind: 'run'; readonly options: BenchOptions }
  | { readonly kind: 'list' }
  | { readonly kind: 'usage'; readonly error: string | null };

export function selectTestDurations(options: BenchOptions): TestDurations {
  if (options.quick) return QUICK;
  return options.against === null ? FULL : COMPARING;
}

/**
 * Parses the command line. If the arguments are invalid, it does not throw, but returns a result of
 * kind `usage` that contains the error message.
 */
export function parseBenchOptions(argv: readonly string[]): ParsedBenchCommand {
  const impairedOnly = argv[0] === 'impaired';
  const appsOnly = argv[0] === 'apps';
  let values: ReturnType<typeof parse>;
  try {
    values = parse(argv.slice(impairedOnly || appsOnly ? 1 : 0));
  } catch (error) {
    return { kind: 'usage', error: error instanceof Error ? error.message : String(error) };
  }
  if (values.help) return { kind: 'usage', error: null };
  if (values.list) return { kind: 'list' };
  const rounds = Number(values.rounds ?? (values.quick ? '1' : '3'));
  const maxMinutes = Number(values.minutes);
  if (!(Number.isInteger(rounds) && rounds >= 1) || !(maxMinutes > 0)) {
    return {
      kind: 'usage',
      error: '--rounds must be a positive integer and --minutes a positive number',
    };
  }
  const only = (values.only ?? '').split(',').map((item) => item.trim());
  const options: BenchOptions = {
    rounds,
    maxMinutes,
    only: only.filter((item) => item !== ''),
    jumbo: values.jumbo,
    quick: values.quick,
    engines: values.engines,
    micro: values.micro || !(values['no-micro'] || values.quick || appsOnly),
    microOnly: values.micro,
    impaired: impairedOnly || !(values['no-impaired'] || values.quick || appsOnly),
    impairedOnly,
    apps: appsOnly || !(values['no-apps'] || values.quick),
    appsOnly,
    against: values.against ?? null,
    outputDirectory: values.out ?? null,
    check: values.check,
  };
  return { kind: 'run', options };
}

function parse(argv: readonly string[]) {
  const off = { type: 'boolean', default: false } as const;
  return parseArgs({
    args: [...argv],
    options: {
      rounds: { type: 'string' },
      minutes: { type: 'string', default: '23' },
      only: { type: 'string' },
      against: { type: 'string' },
      out: { type: 'string' },
      jumbo: off,
      quick: off,
      engines: off,
      check: off,
      list: off,
      help: off,
      micro: off,
      'no-apps': off,
      'no-impaired': off,
      'no-micro': off,
    },
  }).values;
}
