/**
 * Checks the conventions of the source tree that Biome cannot express. Biome checks for cycles
 * between files, and the purity of protocol logic (`.biome/sans-io.jsonc`).
 */
import assert from 'node:assert/strict';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { test } from 'node:test';
import { mayImport } from './import-rules.ts';
import { findUnquotedValues } from './support/unquoted-values.ts';
import { projectRoot } from './support/vectors.ts';

const GENERATED_DIRECTORIES = ['node_modules', 'dist', 'dist-packages'];
const MAX_COLUMNS = 100;

const directories = readdirSync(projectRoot, { withFileTypes: true })
  .filter((entry) => entry.isDirectory() && !entry.name.startsWith('.'))
  .map(({ name }) => name)
  .filter((name) => !GENERATED_DIRECTORIES.includes(name));

const files = directories
  .flatMap((name) =>
    readdirSync(join(projectRoot, name), { recursive: true, encoding: 'utf8' }).map((path) =>
      join(name, path),
    ),
  )
  .filter((path) => /\.tsx?$/.test(path) && !path.endsWith('_pb.ts'))
  .map((path) => ({ path, text: readFileSync(join(projectRoot, path), 'utf8') }));

const isDirectoryName = (name: string): boolean => !name.includes('.');
const isProduct = (path: string): boolean => !/^(test|bench)\b/.test(path);

/** Fails with one line per violation, because `deepEqual` would truncate a long list. */
function assertNone(violations: readonly string[]): void {
  if (violations.length > 0) assert.fail(`The rule is violated by:\n${violations.join('\n')}`);
}

/** The relative imports of the product's files, with both paths from the project's root. */
const imports = files
  .filter(({ path }) => isProduct(path))
  .flatMap(({ path, text }) =>
    [...text.matchAll(/(?:from |import\(?\s*)'(\.[^']+\.tsx?)'/g)].map(([, specifier = '']) => ({
      path,
      imported: join(dirname(path), specifier),
    })),
  );

test('every import follows the rules in import-rules.ts', () => {
  assert.ok(imports.length > 0);
  const wrong = imports.filter(({ path, imported }) => !mayImport(path, imported));
  assertNone(wrong.map(({ path, imported }) => `${path} imports ${imported}`));
});

test('every value in a shell command is quoted by the sh tag', () => {
  assertNone(
    files
      .filter(({ path }) => isProduct(path))
      .flatMap(({ path, text }) => findUnquotedValues(path, text).map((at) => `${path}: ${at}`)),
  );
});

test('a feature can be imported by neither another feature nor the layers below it', () => {
  const features = readdirSync(join(projectRoot, 'features'))
    .filter(isDirectoryName)
    .map((name) => `features/${name}`);
  assert.ok(features.length > 1);
  for (const feature of features) {
    for (const importer of [...features, 'workloads', 'host', 'mesh', 'lib/core', 'cli']) {
      const isAllowed = mayImport(`${importer}/a.ts`, `${feature}/index.ts`);
      assert.equal(isAllowed, importer === feature, `${importer} -> ${feature}`);
    }
    assert.ok(mayImport('router/a.ts', `${feature}/index.ts`));
    assert.ok(!mayImport('router/a.ts', `${feature}/internal.ts`));
  }
});

test('the diagram in ARCHITECTURE.md names every top-level directory and feature', () => {
  const [, diagram = ''] = readFileSync(join(projectRoot, 'ARCHITECTURE.md'), 'utf8').split('```');
  const inside = ['features', 'lib'].flatMap((name) => readdirSync(join(projectRoot, name)));
  const expected = [...directories, ...inside.filter(isDirectoryName)];
  assert.deepEqual(diagram.match(/[a-z]+(?=\/)/g)?.sort(), expected.sort());
});

test('the entries of a source directory, subdirectories included, have no import cycles', () => {
  // An import connects two entries of the deepest directory that contains both files.
  const edges = imports.map(({ path, imported }) => {
    const from = path.split('/');
    const to = imported.split('/');
    const depth = from.findIndex((name, index) => name !== to[index]) + 1;
    return { from: from.slice(0, depth).join('/'), to: to.slice(0, depth).join('/'), path };
  });
  const successors = new Map<string, Set<string>>();
  for (const { from, to } of edges) {
    successors.set(from, (successors.get(from) ?? new Set<string>()).add(to));
  }
  const inCycles = edges.filter(({ from, to }) => {
    // Iterating over a set also visits the members that are added during the iteration.
    const reached = new Set([to]);
    for (const entry of reached) for (const next of successors.get(entry) ?? []) reached.add(next);
    return reached.has(from);
  });
  assertNone(inCycles.map(({ from, to, path }) => `${from} -> ${to}, in ${path}`));
});

test('the list of sans-IO code names only files that exist', () => {
  const rules = readFileSync(join(projectRoot, '.biome/sans-io.jsonc'), 'utf8');
  const named = [...rules.matchAll(/"!?([a-z][\w/.-]*(?:\.ts|\/))\**"/g)];
  assertNone(named.flatMap(([, path = '']) => (existsSync(join(projectRoot, path)) ? [] : [path])));
});

test('no code can obtain the address of a buffer, except lib/sys/native-memory.ts', () => {
  const rules = [
    { pattern: /koffi\.(address|view|alloc)\b|as MachineCode/, owner: 'lib/sys/native-memory.ts' },
    // koffi does not keep the arguments of an asynchronous call alive.
    { pattern: /\.async\b/, owner: 'lib/sys/libc.ts' },
    // Any other import would hide the calls above from this test.
    { pattern: /(?<!^import koffi from )'koffi'/m, owner: 'scripts/bundle.ts' },
  ];
  for (const { pattern, owner } of rules) {
    const users = files.filter(({ path, text }) => isProduct(path) && pattern.test(text));
    assert.deepEqual(
      users.map(({ path }) => path),
      [owner],
    );
  }
});

/** Lists the product's files that match, apart from the netlink clients in lib/sys/. */
const listCallers = (pattern: RegExp): string[] =>
  files
    .filter(
      ({ path, text }) => isProduct(path) && !path.startsWith('lib/sys/') && pattern.test(text),
    )
    .map(({ path }) => path)
    .sort();

test('one module writes nftables tables, apart from the exceptions in host/README.md', () => {
  const writes =
    /\bnft(Tool)?\s*\.(apply|changeElements|openSocket)\b|new Nftables(Batch|SetClient)\b|program: 'nft'|'nft', '(?!list)/;
  const exceptions = [
    'features/docker/resolver/dns-diversion.ts',
    'features/kubernetes/node/detach-all-pods.ts',
    'host/firewall/flush-guard.ts',
    'host/firewall/stopped-guard.ts',
    'host/firewall/third-party-chain-manager.ts',
    'host/linux/nft-tool.ts',
  ];
  assert.deepEqual(listCallers(writes), [...exceptions, 'host/reconciler/table-writer.ts']);
});

test('one module writes routes and routing rules', () => {
  const writes = /(?<!maps)\.(add|replace|delete)Route\(|netlink\s*\.(add|delete)Rule\(/;
  assert.deepEqual(listCallers(writes), ['host/linux/policy-routing.ts']);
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

test('every file has a header comment', () => {
  const wrong = files.filter(({ text }) => !/^(#!.*\n)?\/(\*\*|\/)/.test(text));
  assertNone(wrong.map(({ path }) => path));
});

test('every top-level source directory and every feature has a README', () => {
  const features = files.flatMap(({ path }) => /^features\/[^/]+(?=\/)/.exec(path) ?? []);
  const sources = [...new Set([...directories, ...features])].filter((name) => name !== 'docs');
  assertNone(sources.filter((name) => !existsSync(join(projectRoot, name, 'README.md'))));
});

test('every citation of a specification names an existing file and section', () => {
  const wrong: string[] = [];
  for (const { path, text } of files) {
    const prose = text.replace(/\n\s*(?:\*|\/\/) ?/g, ' ');
    for (const [, name = '', sections = ''] of prose.matchAll(CITATION)) {
      const headings = headingsOf(name);
      if (headings === null) wrong.push(`${path} cites spec/${name}.md, which is missing`);
      for (const [section] of sections.matchAll(/\d+(?:\.\d+)?/g)) {
        if (headings?.has(section) === false) wrong.push(`${path} cites ${name}.md ${section}`);
      }
    }
    const bare = /(?<!spec\/)weave-net-2\/[a-z-]+\.md/.exec(text);
    if (bare !== null) wrong.push(`${path} cites ${bare[0]} without spec/`);
  }
  assertNone(wrong);
});

/** Captures the document and the sections of `spec/weave-net-2/NAME.md 3, 4.1 to 4.3 and 7`. */
const CITATION =
  /spec\/(protocol|weave-net-2\/[a-z-]+)\.md( \d+(?:\.\d+)?(?:(?:,| to| and) \d+(?:\.\d+)?)*)?/g;

/** Returns the section numbers of a document, such as `4.1`, or null if it does not exist. */
function headingsOf(name: string): ReadonlySet<string> | null {
  const path = join(projectRoot, 'spec', `${name}.md`);
  if (!existsSync(path)) return null;
  const numbers = readFileSync(path, 'utf8').matchAll(/^#+ (\d+(?:\.\d+)?)\.? /gm);
  return new Set([...numbers].map(([, number]) => number as string));
}
