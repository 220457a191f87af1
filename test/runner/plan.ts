/** Selects the test files to run and decides their order. */
import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import { COMPILED_TESTS, readDeclarations, SUITES } from './declarations.ts';
import { ImportGraph } from './imports.ts';
import type { RunOptions } from './run-options.ts';

/**
 * The slowest test files, which start first to shorten the total run time. Files that mostly wait
 * come first, so that they overlap with CPU-bound files.
 */
const SLOWEST_TEST_FILES: readonly string[] = [
  'cluster/newcomer',
  'e2e/documents/examples',
  'e2e/router/debian-package',
  'e2e/docker/compose',
  'e2e/router/upgrade-in-use',
  'e2e/rules/identity',
  'e2e/router/healthy',
  'e2e/machines/dhcp',
  'e2e/overlay/link-quality',
  'e2e/rules/exit-node',
  'e2e/overlay/paths',
  'e2e/overlay/paths-in-kernel',
  'e2e/docker/plugin',
  'e2e/rules/gateways',
  'e2e/host/hostile-workload',
  'e2e/host/docker',
  'e2e/rules/routes',
  'e2e/overlay/multicast',
  'e2e/ipam/mesh',
  'e2e/host/leftovers',
  'e2e/mesh/join',
  'e2e/overlay/mtu',
  'e2e/machines/protection',
  'e2e/router/package',
  'e2e/host/npm-start',
  'e2e/host/old-workloads',
];

/** The maximum number of files in one process. More would leave a CPU idle at the end of a run. */
const FILES_PER_PROCESS = 25;

/** Matches the files that test settings of a whole process, such as V8's flags and its priority. */
const CHANGES_PROCESS = /^unit\/(lib\/sys|router\/process)\//;

/**
 * The stages, which run one after another. The first two are the suites of those names. Each heavy
 * group has its own, because two would overload a machine. `e2e` has all remaining files.
 */
export const STAGES = [
  'short',
  'ci',
  'e2e',
  'interop',
  'cluster',
  'boot',
  'arm64',
  'chaos',
] as const;

/** One test process. */
export interface TestJob {
  readonly name: string;
  readonly files: readonly string[];
  readonly stage: (typeof STAGES)[number];
  /** Whether the file declares `@safety`. */
  readonly checksSafety: boolean;
  /**
   * `computing` jobs are CPU-bound, `hosts` jobs start routers in network namespaces, `cluster`
   * jobs start Kubernetes, and `alone` jobs keep every CPU busy.
   */
  readonly kind: 'computing' | 'hosts' | 'cluster' | 'alone';
}

type Selection = Pick<RunOptions, 'groups' | 'only' | 'suite'>;

/** Returns the names of the selected files. */
export function selectFiles({ groups, only, suite }: Selection): string[] {
  return [...new Set(groups.flatMap(listTestFiles))]
    .filter((name) => `test/${name}.test.ts`.includes(only.replace(/\.js$/, '.ts')))
    .filter((name) => SUITES.indexOf(readDeclarations(name).suite) <= SUITES.indexOf(suite));
}

/** Returns the tools that the files declare. */
export function declaredTools(files: readonly string[]): string[] {
  return [...new Set(files.flatMap((name) => readDeclarations(name).tools))].sort();
}

/**
 * Assigns files to processes, and returns those in the order in which they should start.
 * Short unit test files that need nothing from the machine share processes.
 */
export function planJobs(files: readonly string[]): TestJob[] {
  const graph = new ImportGraph();
  const requirements = join(COMPILED_TESTS, 'support/requirements.js');
  const canShare = (name: string): boolean =>
    name.startsWith('unit/') &&
    !CHANGES_PROCESS.test(name) &&
    readDeclarations(name).suite === 'short' &&
    !graph.closure([compiledTestPath(name)]).includes(requirements);
  const sharing = files.filter(canShare);
  const rank = (name: string): number =>
    SLOWEST_TEST_FILES.includes(name)
      ? SLOWEST_TEST_FILES.indexOf(name)
      : SLOWEST_TEST_FILES.length;
  const batches = files
    .filter((name) => !sharing.includes(name))
    .sort((a, b) => rank(a) - rank(b))
    .map((name) => [name]);
  while (sharing.length > 0) batches.push(sharing.splice(0, FILES_PER_PROCESS));
  return batches.map((batch) => {
    const [first = ''] = batch;
    const name = batch.length === 1 ? first : `${first} and ${batch.length - 1} more`;
    const { suite, checksSafety } = readDeclarations(first);
    const stage = STAGES.find((known) => known === suite || first.startsWith(`${known}/`)) ?? 'e2e';
    return { name, files: batch, stage, checksSafety, kind: kindOf(first) };
  });
}

function kindOf(name: string): TestJob['kind'] {
  if (/^(e2e|interop|boot)\//.test(name)) return 'hosts';
  if (/^(arm64|chaos)\/|^cluster\/(upstream|policy-conformance)$/.test(name)) return 'alone';
  return name.startsWith('cluster/') ? 'cluster' : 'computing';
}

/** Returns the sorted names of a group's test files, such as `unit/core/text`. */
function listTestFiles(group: string): string[] {
  if (group === 'structure') return ['documents', 'structure'];
  return readdirSync(join(COMPILED_TESTS, group), { recursive: true, encoding: 'utf8' })
    .filter((file) => file.endsWith('.test.js'))
    .map((file) => join(group, file.slice(0, -'.test.js'.length)))
    .sort();
}

export const compiledTestPath = (name: string): string => join(COMPILED_TESTS, `${name}.test.js`);
