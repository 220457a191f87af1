/** Selects the test files to run and decides their order. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../support/vectors.ts';
import { readDeclarations, SUITES } from './declarations.ts';
import { ImportGraph } from './imports.ts';
import type { RunOptions } from './run-options.ts';
import { listTestFiles, relativeTestPath, TESTS, testPath } from './test-names.ts';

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
  'e2e/mesh/membership-attacks',
  'e2e/kubernetes/node',
  'e2e/host/crowded',
  'e2e/rules/lifetime',
  'e2e/npc/isolation',
  'e2e/rules/publication-bypasses',
  'e2e/rules/no-masquerade',
  'e2e/rules/outsiders',
  'unit/properties/command-order',
];

/** The maximum number of files in one process. More would leave a CPU idle at the end of a run. */
const FILES_PER_PROCESS = 25;

/** Matches the files that test settings of a whole process, such as V8's flags and its priority. */
const CHANGES_PROCESS = /^unit\/(lib\/sys|router\/process)\//;

/** Matches the files that may read a page, whose edit would repeat every file of their process. */
const NAMES_PAGE = /\.md['`]/;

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
   * `computing` jobs are CPU-bound, `hosts` jobs start routers in network namespaces, `large`
   * jobs start Kubernetes or a chaos lab, and `alone` jobs keep every CPU busy.
   */
  readonly kind: 'computing' | 'hosts' | 'large' | 'alone';
}

type Selection = Pick<RunOptions, 'groups' | 'only' | 'suite'>;

/** Returns the names of the selected files. */
export function selectFiles({ groups, only, suite }: Selection): string[] {
  return [...new Set(groups.flatMap(listTestFiles))]
    .filter((name) => name.includes(only) || relativeTestPath(name).includes(only))
    .filter((name) => SUITES.indexOf(readDeclarations(name).suite) <= SUITES.indexOf(suite));
}

const graph = new ImportGraph(projectRoot);

/** @param module Its path from `test/`. */
export const loads = (files: readonly string[], module: string): boolean =>
  graph.closure(files.map(testPath)).has(join(TESTS, module));

export const needsBundles = (files: readonly string[]): boolean =>
  loads(files, 'support/bundles.ts');

/** Returns the tools that the files declare. */
export function declaredTools(files: readonly string[]): string[] {
  return [...new Set(files.flatMap((name) => readDeclarations(name).tools))].sort();
}

/**
 * Assigns files to processes, and returns those in the order in which they should start.
 * Short unit test files that need nothing from the machine share processes.
 */
export function planJobs(files: readonly string[]): TestJob[] {
  const canShare = (name: string): boolean =>
    name.startsWith('unit/') &&
    !CHANGES_PROCESS.test(name) &&
    readDeclarations(name).suite === 'short' &&
    !NAMES_PAGE.test(readFileSync(testPath(name), 'utf8')) &&
    !loads([name], 'support/requirements.ts');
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
  if (name.startsWith('chaos/saved-scenarios')) return 'large';
  if (/^(arm64|chaos)\/|^cluster\/(upstream|policy-conformance)$/.test(name)) return 'alone';
  return name.startsWith('cluster/') ? 'large' : 'computing';
}
