/**
 * Checks the structure of the source tree: the direction of imports, the purity of protocol logic,
 * and a few conventions for files. Type-only and dynamic imports count like any other import.
 */
import assert from 'node:assert/strict';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { test } from 'node:test';
import { projectRoot } from './support/vectors.js';

/** The parts of the mesh that the other libraries may use. */
const MESH_INTERFACES = [
  'mesh/overlay.ts',
  'mesh/gossip-channel.ts',
  'mesh/records/record.ts',
  'mesh/status.ts',
  'mesh/members/keyring.ts',
];

interface Layer {
  readonly directory: string;
  /**
   * The router may import only the entry points of a feature. A library does I/O only in its `io/`
   * directories, and the rest of it is pure.
   */
  readonly kind: 'program' | 'feature' | 'library' | 'system calls';
  /** If present, the layer may import only these files and directories from the layers below. */
  readonly only?: readonly string[];
}

/** The layers of the product, from top to bottom. A layer never imports a layer above it. */
// biome-ignore format: The aligned columns make the table easier to read.
const LAYERS: readonly Layer[] = [
  { directory: 'deploy/',            kind: 'program', only: ['cli/', 'router/options/', 'api/', 'core/'] },
  { directory: 'cli/',               kind: 'program', only: ['api/', 'core/'] },
  { directory: 'dashboard/browser/', kind: 'program', only: ['api/', 'core/'] },
  { directory: 'cni/plugin/',        kind: 'program', only: ['api/', 'core/'] },
  { directory: 'router/',            kind: 'program' },
  { directory: 'dashboard/',         kind: 'feature' },
  { directory: 'policy/',            kind: 'feature' },
  { directory: 'kubernetes/',        kind: 'feature' },
  { directory: 'docker/',            kind: 'feature' },
  { directory: 'cni/',               kind: 'feature' },
  { directory: 'workloads/',         kind: 'feature' },
  { directory: 'host/',              kind: 'feature' },
  { directory: 'multicast/',         kind: 'feature' },
  { directory: 'fastdp/',            kind: 'library', only: [...MESH_INTERFACES, 'sys/', 'core/'] },
  { directory: 'ipam/',              kind: 'library', only: [...MESH_INTERFACES, 'sys/', 'core/'] },
  { directory: 'dns/',               kind: 'library', only: [...MESH_INTERFACES, 'sys/', 'core/'] },
  { directory: 'mesh/',              kind: 'library', only: ['sys/', 'core/'] },
  { directory: 'api/',               kind: 'library', only: ['core/'] },
  { directory: 'sys/',               kind: 'system calls' },
  { directory: 'core/',              kind: 'library' },
];

/** The files of a feature that the router may import. */
const FEATURE_ENTRY_POINTS = ['index.ts', 'options.ts', 'state.ts'];

/**
 * The state machines, compilers and codecs outside the libraries. They must stay pure so that tests
 * control their time, randomness and input. An entry that ends in a slash covers a whole directory.
 */
const PURE_OUTSIDE_LIBRARIES = [
  'router/state/legacy/bolt.ts',
  'router/state/legacy/decode-state.ts',
  'dashboard/events.ts',
  'dashboard/link-history.ts',
  'policy/compiler/',
  'policy/allow/rule-evaluator.ts',
  'policy/allow/rule-events.ts',
  'policy/allow/rule-file.ts',
  'policy/allow/rule.ts',
  'policy/allow/rule-tables.ts',
  'policy/allow/shared-rules.ts',
  'policy/allow/target-names.ts',
  'policy/allow/unmatched-rules.ts',
  'policy/parse-flow.ts',
  'kubernetes/client/reflector.ts',
  'kubernetes/node/address-reclaim.ts',
  'kubernetes/node/cluster-record.ts',
  'kubernetes/node/remove-deleted-nodes.ts',
  'kubernetes/node/standby.ts',
  'kubernetes/runtime/cri-messages.ts',
  'kubernetes/runtime/nri-messages.ts',
  'kubernetes/runtime/nri-session.ts',
  'kubernetes/runtime/protobuf.ts',
  'kubernetes/runtime/ttrpc.ts',
  'kubernetes/second-network/lost-attachments.ts',
  'kubernetes/second-network/pod-tasks.ts',
  'cni/network-config.ts',
  'cni/result.ts',
  'workloads/registry/desired-config.ts',
  'workloads/registry/workload-registry.ts',
  'workloads/vms/dhcp-message.ts',
  'workloads/vms/dhcp-server.ts',
  'workloads/vms/vm-registry.ts',
  'host/bridge/bridge-plan.ts',
  'host/firewall/enforcer.ts',
  'host/firewall/probe-packet.ts',
  'host/firewall/table-change.ts',
  'multicast/group-subscriptions.ts',
  'multicast/local-listeners.ts',
  'multicast/multicast-table.ts',
];

/** These directories are not part of the product, and may import anything. */
const DEVELOPMENT_DIRECTORIES = ['test/', 'bench/'];
const GENERATED_DIRECTORIES = ['node_modules', 'dist', 'dist-packages'];
const MAX_COLUMNS = 100;

interface SourceFile {
  /** The path from the project root, such as `mesh/io/tcp.ts`. */
  readonly path: string;
  readonly text: string;
  /** The imported files of this project, as paths from the project root. */
  readonly imports: readonly string[];
  /** The imported npm packages and Node modules. */
  readonly packages: readonly string[];
}

interface Edge {
  readonly from: string;
  readonly to: string;
}

/** Matches the specifier of a static import, a re-export, a dynamic import or a `require` call. */
const SPECIFIER =
  /(?:^(?:import|export)\b[^;=]*?\bfrom |^import |\b(?:import|require|createRequire\(.*?\))\(\s*)'([^']+)'/gm;

function readSourceFile(path: string): SourceFile {
  const text = readFileSync(join(projectRoot, path), 'utf8');
  const specifiers = [...new Set([...text.matchAll(SPECIFIER)].map((match) => match[1] as string))];
  return {
    path,
    text,
    imports: specifiers
      .filter((specifier) => specifier.startsWith('.'))
      .map((specifier) => join(dirname(path), specifier).replace(/\.js$/, '.ts')),
    packages: specifiers.filter((specifier) => !specifier.startsWith('.')),
  };
}

const files = readdirSync(projectRoot, { withFileTypes: true })
  .filter((entry) => entry.isDirectory() && !entry.name.startsWith('.'))
  .filter(({ name }) => !GENERATED_DIRECTORIES.includes(name))
  .flatMap(({ name }) =>
    readdirSync(join(projectRoot, name), { recursive: true, encoding: 'utf8' }).map((path) =>
      join(name, path),
    ),
  )
  .filter((path) => path.endsWith('.ts'))
  .map(readSourceFile);

/** Tests whether a path is one of the listed files or is inside one of the listed directories. */
const isIn = (path: string, list: readonly string[]): boolean =>
  list.some((entry) => (entry.endsWith('/') ? path.startsWith(entry) : path === entry));
const isIo = (path: string): boolean => path.includes('/io/');
const topDirectoryOf = (path: string): string => path.split('/')[0] as string;
const layerOf = (path: string): Layer | undefined =>
  LAYERS.find(({ directory }) => path.startsWith(directory));

const edgesOf = (sources: readonly SourceFile[]): Edge[] =>
  sources.flatMap(({ path, imports }) => imports.map((to) => ({ from: path, to })));
const describe = ({ from, to }: Edge): string => `${from} imports ${to}`;

const productFiles = files.filter(({ path }) => !isIn(path, DEVELOPMENT_DIRECTORIES));
const productImports = edgesOf(productFiles);

function isPure(path: string): boolean {
  // core/clock.ts defines both the Clock interface and the system clock that implements it.
  if (layerOf(path)?.kind === 'library') return !isIo(path) && path !== 'core/clock.ts';
  return isIn(path, PURE_OUTSIDE_LIBRARIES);
}

/** Fails with one line per violation, because `deepEqual` would truncate a long list. */
function assertNone(violations: readonly string[]): void {
  if (violations.length > 0) assert.fail(`The rule is violated by:\n${violations.join('\n')}`);
}

/** Returns the edges that are part of a cycle. */
function edgesInCycles<E extends Edge>(edges: readonly E[]): E[] {
  const successors = new Map<string, Set<string>>();
  for (const { from, to } of edges) {
    successors.set(from, (successors.get(from) ?? new Set<string>()).add(to));
  }
  const reachable = new Map<string, ReadonlySet<string>>();
  for (const [start, direct] of successors) {
    // Iterating over a set also visits the members that are added during the iteration.
    const found = new Set(direct);
    for (const node of found) for (const next of successors.get(node) ?? []) found.add(next);
    reachable.set(start, found);
  }
  return edges.filter(({ from, to }) => reachable.get(to)?.has(from));
}

test('every product file belongs to a layer', () => {
  const outside = productFiles.map(({ path }) => path).filter((path) => !layerOf(path));
  assertNone(outside);
});

test('each source layer imports only the lower layers that it is allowed to depend on', () => {
  const wrong = productImports.filter(({ from, to }) => {
    const [importer, imported] = [layerOf(from), layerOf(to)];
    if (importer === undefined || imported === undefined) return true;
    if (importer === imported) return false;
    if (LAYERS.indexOf(imported) < LAYERS.indexOf(importer)) return true;
    return importer.only !== undefined && !isIn(to, importer.only);
  });
  assertNone(wrong.map(describe));
});

test("router code imports a feature only through the feature's entry points", () => {
  const wrong = productImports.filter(
    ({ from, to }) =>
      from.startsWith('router/') &&
      layerOf(to)?.kind === 'feature' &&
      !FEATURE_ENTRY_POINTS.includes(basename(to)),
  );
  assertNone(wrong.map(describe));
});

test('the files and subdirectories within each source directory have no import cycles', () => {
  // An import connects two entries of the deepest directory that contains both files.
  const edges = productImports.flatMap((edge) => {
    const [from, to] = [edge.from.split('/'), edge.to.split('/')];
    const depth = from.findIndex((name, index) => name !== to[index]) + 1;
    // The layer table already orders the top-level directories.
    if (depth <= 1) return [];
    return [{ from: from.slice(0, depth).join('/'), to: to.slice(0, depth).join('/'), edge }];
  });
  const wrong = edgesInCycles(edges).map(
    ({ from, to, edge }) => `${from} -> ${to}: ${describe(edge)}`,
  );
  assertNone(wrong.sort());
});

test('there are no import cycles between files, including tests and benchmarks', () => {
  assertNone(edgesInCycles(edgesOf(files)).map(describe));
});

test('only sys/ imports koffi', () => {
  const wrong = files
    .filter(({ path, packages }) => packages.includes('koffi') && !path.startsWith('sys/'))
    .map(({ path }) => path);
  assertNone(wrong);
});

test('sans-IO code and browser code do not import from sys/ or from any io/ directory', () => {
  // core/io/ is exempt because it declares interfaces, such as Scheduler, that any code may name.
  const wrong = productImports.filter(
    ({ from, to }) =>
      (isPure(from) || from.startsWith('dashboard/browser/')) &&
      (to.startsWith('sys/') || (isIo(to) && !to.startsWith('core/'))),
  );
  assertNone(wrong.map(describe));
});

test('sans-IO code uses no sockets, files, timers, system clock, randomness or environment variables', () => {
  const deps = /^node:(fs|net|dgram|http|https|child_process|worker_threads|dns|os|tls)\b/;
  const calls = /\b(Date\.now|performance\.now|Math\.random|setTimeout|setInterval|process\.env)\b/;
  const wrong: string[] = [];
  for (const { path, text, packages } of files.filter(({ path }) => isPure(path))) {
    for (const name of packages) if (deps.test(name)) wrong.push(`${path} imports ${name}`);
    const call = calls.exec(text.replace(/\/\*[\s\S]*?\*\/|\/\/.*$/gm, ''));
    if (call !== null) wrong.push(`${path} uses ${call[0]}`);
  }
  assertNone(wrong);
});

test('every file and directory named in the import rules exists', () => {
  const listed = [
    ...LAYERS.flatMap(({ directory, only = [] }) => [directory, ...only]),
    ...PURE_OUTSIDE_LIBRARIES,
  ];
  const missing = listed.filter((entry) => !files.some(({ path }) => isIn(path, [entry])));
  assertNone(missing);
});

test('lines are at most 100 columns wide', () => {
  const wrong: string[] = [];
  for (const file of files) {
    const lines = file.text.split('\n');
    // URLs and strings stay in one piece, so that grep can find them.
    const wide = lines.findIndex(
      (line) => line.length > MAX_COLUMNS && !/https?:|['"`]/.test(line),
    );
    if (wide >= 0) wrong.push(`${file.path}:${wide + 1} is wider than ${MAX_COLUMNS} columns`);
  }
  assertNone(wrong);
});

test('prints a size report of the longest files, longest functions and largest directories', (t) => {
  const product = files.filter(({ path }) => topDirectoryOf(path) !== 'test');
  const sizes = product.map(({ path, text }) => ({ at: path, count: text.split('\n').length - 1 }));
  const report = (title: string, all: readonly { at: string; count: number }[]): void => {
    const longest = [...all].sort((a, b) => b.count - a.count).slice(0, 8);
    t.diagnostic(`${title}: ${longest.map(({ at, count }) => `${at} ${count}`).join(', ')}`);
  };
  report('longest files, in lines', sizes);
  report('longest functions, in lines', product.flatMap(functionsOf));
  const directories = new Set(product.map(({ path }) => dirname(path)));
  const countIn = (at: string): number => product.filter(({ path }) => dirname(path) === at).length;
  report(
    'largest directories, in files',
    [...directories].map((at) => ({ at, count: countIn(at) })),
  );
});

/** Measures functions and methods. Each ends at the indentation at which it starts. */
function functionsOf({ path, text }: SourceFile): { at: string; count: number }[] {
  const lines = text.split('\n');
  return lines.flatMap((line, start) => {
    const head = /^(\s*)(?!(?:if|for|while|switch|else|do|try|class|interface)\b)\w.*\(.*$/.exec(
      line,
    );
    if (head === null || head[1] === undefined) return [];
    // The body opens on this line, or on the line that closes a multi-line parameter list.
    const indented = lines.findIndex((next, at) => at > start && next.startsWith(`${head[1]})`));
    const body = line.endsWith('{') ? start : indented;
    if (body < 0 || body > start + 12 || !lines[body]?.endsWith('{')) return [];
    const closing = `${head[1]}}`;
    const end = lines.findIndex((next, at) => at > body && next.startsWith(closing));
    // A call with an object argument looks similar, but ends with a parenthesis.
    if (lines[end] !== closing && lines[end] !== `${closing};`) return [];
    return [{ at: `${path}:${start + 1}`, count: end - start + 1 }];
  });
}

test('every file has a header comment and a kebab-case name', () => {
  const wrong: string[] = [];
  for (const { path, text } of files) {
    if (!/^(#!.*\n)?\/(\*\*|\/)/.test(text)) wrong.push(`${path} has no header comment`);
    const name = path.split('/').pop() as string;
    if (!/^[a-z0-9-]+(\.(test|worker|d))?\.ts$/.test(name)) wrong.push(`${path} is not kebab-case`);
  }
  assertNone(wrong);
});

test('every top-level source directory has a README', () => {
  const directories = new Set(files.map((file) => topDirectoryOf(file.path)));
  const missing = [...directories].filter((f) => !existsSync(join(projectRoot, f, 'README.md')));
  assertNone(missing);
});

test('every citation of a specification names an existing file and section', () => {
  const wrong: string[] = [];
  for (const { path, text } of files) {
    const prose = text.replace(/\n\s*(?:\*|\/\/) ?/g, ' ');
    for (const [, name = '', sections = ''] of prose.matchAll(CITATION)) {
      const headings = headingsOf(name);
      if (headings === null) wrong.push(`${path} cites docs/${name}.md, which is missing`);
      for (const [section] of sections.matchAll(/\d+(?:\.\d+)?/g)) {
        if (headings?.has(section) === false) wrong.push(`${path} cites ${name}.md ${section}`);
      }
    }
    const bare = /(?<!docs\/)reference\/[a-z-]+\.md/.exec(text);
    if (bare !== null) wrong.push(`${path} cites ${bare[0]} without docs/`);
  }
  assertNone(wrong);
});

/** Captures the document and the sections of `docs/reference/NAME.md 3, 4.1 to 4.3 and 7`. */
const CITATION =
  /docs\/(protocol|reference\/[a-z-]+)\.md((?: \d+(?:\.\d+)?)(?:(?:,| to| and) \d+(?:\.\d+)?)*)?/g;

/** Returns the section numbers of a document, such as `4.1`, or null if it does not exist. */
function headingsOf(name: string): ReadonlySet<string> | null {
  const path = join(projectRoot, 'docs', `${name}.md`);
  if (!existsSync(path)) return null;
  const numbers = readFileSync(path, 'utf8').matchAll(/^#+ (\d+(?:\.\d+)?)\.? /gm);
  return new Set([...numbers].map(([, number]) => number as string));
}
