/** Generates docs/verification.md from the record of `npm run verify`. */
import type { RecordEntry } from './record.js';

/** The latest result of a test file. */
export interface FileStatus {
  readonly name: string;
  /** Null if the file has never run. */
  readonly entry: RecordEntry | null;
  /** Whether none of the file's dependencies has changed since it ran. */
  readonly isCurrent: boolean;
}

const SUITES: Readonly<Record<string, string>> = {
  structure: 'Import rules, links and documented commands',
  unit: 'Single modules',
  sim: 'Many routers on a simulated network',
  e2e: 'Real routers and Docker engines in network namespaces',
  interop: 'Networks that include Weave Net 2 routers',
  cluster: 'Clusters built with kubeadm, and upstream conformance tests',
  boot: 'The packages under systemd',
  arm64: 'The arm64 package on an emulated machine',
  chaos: 'Random operations and faults on hosts, Docker and Kubernetes',
  fuzz: 'Mutated input for every decoder',
};

const TABLE_HEADER = `| Suite | What it tests | Files | Tests passed | Failed | Skipped | Files outdated | Files not run | Commits tested |
|---|---|---|---|---|---|---|---|---|`;

const NEVER_TESTED = `
- Separate physical machines, a real cloud or the Internet. Each test network is on one machine.
- A real arm64 processor. The emulator has neither its weak memory ordering nor its instruction
  cache.
- More than two cores, and real network cards with their offloads.
- Large networks of real hosts. The results for those come from simulated peers.
- Kubernetes distributions and managed services, such as k3s and EKS, nodes with SELinux or CRI-O,
  and SCTP between pods.
- Weave Net 2's Open vSwitch data path and IPsec, which the test machine's kernel lacks.
- Building the Kubernetes image with Docker or from Docker Hub's base images. The tests assemble
  it from local files.
- The [GitHub workflows](development/releasing.md#what-has-never-run).
- The protocol and the code have had no outside security review, and no production use.`;

const suiteOf = (name: string): string => /^(\w+)\//.exec(name)?.[1] ?? 'structure';
const distinct = (values: readonly string[]): string[] => [...new Set(values)].sort();
const list = (lines: readonly string[]): string =>
  lines.length === 0 ? 'None.' : lines.map((line) => `- ${line}`).join('\n');

/** Returns the commit that a build's version names. See "Versions of builds" in releasing.md. */
function describeCode({ version }: RecordEntry): string {
  const [, kind, hash] = /\.([gm])([0-9a-f]+)$/.exec(version) ?? [];
  return kind === 'm' ? 'uncommitted changes' : `\`${hash ?? `v${version}`}\``;
}

function suiteRow(suite: string, files: readonly FileStatus[]): string {
  const entries = files.flatMap(({ entry }) => entry ?? []);
  const sum = (count: (entry: RecordEntry) => number): number =>
    entries.reduce((total, entry) => total + count(entry), 0);
  const cells = [
    ...[`\`${suite}\``, SUITES[suite], files.length, sum(({ passed }) => passed)],
    ...[sum(({ failed }) => failed.length), sum(({ skipped }) => skipped.length)],
    files.filter(({ entry, isCurrent }) => entry !== null && !isCurrent).length,
    files.length - entries.length,
    distinct(entries.map(describeCode)).join(', '),
  ];
  return `| ${cells.join(' | ')} |`;
}

export function renderVerificationPage(files: readonly FileStatus[]): string {
  const entries = files.flatMap(({ entry }) => entry ?? []);
  const filesOf = (suite: string) => files.filter(({ name }) => suiteOf(name) === suite);
  const passed = files.filter(({ entry, isCurrent }) => isCurrent && entry?.failed.length === 0);
  const verdict =
    passed.length === files.length
      ? `All ${files.length} test files passed on the code from which this page was generated.`
      : `**The record is incomplete:** ${passed.length} of ${files.length} test files passed on the code from which this page was generated.`;
  const evidence = Object.keys(SUITES).flatMap((suite) => {
    const facts = distinct(filesOf(suite).flatMap(({ entry }) => entry?.evidence ?? []));
    return facts.length === 0 ? [] : [`### \`${suite}\`\n${list(facts)}\n`];
  });
  const exceptions = entries.flatMap(({ name, failed, retried, skipped }) => [
    ...failed.map((title) => `**Failed** in \`${name}\`: ${title}`),
    ...retried.map((title) => `Passed at the second attempt in \`${name}\`: ${title}`),
    ...distinct(skipped).map((reason) => `Skipped in \`${name}\`: ${reason}`),
  ]);
  return `# What has been verified

\`npm run verify\` generates this page from [its record](../test/README.md#the-record-of-npm-run-verify). To compare the
record with your checkout, run \`npm run verify -- --status\`. To repeat the tests, delete the record and run
\`npm run verify\` as root.

${verdict} "Outdated" counts the files
whose result predates a change that can affect them.

${TABLE_HEADER}
${Object.keys(SUITES)
  .map((suite) => suiteRow(suite, filesOf(suite)))
  .join('\n')}

The tests ran on ${distinct(entries.map(({ machine }) => machine)).join('; ') || 'no machine yet'}.

## Failures, retries and skips
${list(exceptions)}

## Versions and totals
${evidence.join('\n')}
## Never tested${NEVER_TESTED}
`;
}
