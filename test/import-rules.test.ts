/**
 * Holds the tree to CONTRIBUTING.md: who may import whom, where the outside world is touched, and
 * that citations lead somewhere. Lists the longest files and functions, and the fullest folders.
 */
import assert from 'node:assert/strict';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { dirname, join, relative } from 'node:path';
import { test } from 'node:test';
import { projectRoot } from './support/vectors.js';

const FOLDERS = [
  'api',
  'core',
  'sys',
  'fastdp',
  'mesh',
  'ipam',
  'dns',
  'multicast',
  'k8s',
  'router',
  'cli',
  'page',
  'bench',
  'test',
  'deploy',
];
const MAX_COLUMNS = 100;

interface SourceFile {
  /** Path from the project's root, e.g. `mesh/io/tcp.ts`. */
  readonly path: string;
  readonly text: string;
  readonly imports: readonly string[];
}

const files: SourceFile[] = FOLDERS.filter((folder) => existsSync(join(projectRoot, folder)))
  .flatMap((folder) =>
    readdirSync(join(projectRoot, folder), { recursive: true, encoding: 'utf8' }).map((name) =>
      join(folder, name),
    ),
  )
  .filter((path) => path.endsWith('.ts'))
  .map((path) => {
    const text = readFileSync(join(projectRoot, path), 'utf8');
    return { path, text, imports: importsOf(text) };
  });

function importsOf(text: string): string[] {
  const pattern = /^(?:import|export)\b[^'"]*?(?:from\s*)?['"]([^'"]+)['"]/gm;
  return [...text.matchAll(pattern)].map((match) => match[1] as string);
}

/** `await import('./x.js')`: what is loaded once it is needed. */
const lateImportsOf = (text: string): string[] =>
  [...text.matchAll(/\bimport\('([^']+)'\)/g)].map((match) => match[1] as string);

/** Relative imports as project paths with `.ts`; packages stay as written. */
function resolveImport(from: SourceFile, specifier: string): string {
  if (!specifier.startsWith('.')) return specifier;
  return relative('.', join(dirname(from.path), specifier)).replace(/\.js$/, '.ts');
}

const isIo = (path: string): boolean => path.includes('/io/');
const folderOf = (path: string): string => path.split('/')[0] as string;

/** Project files that a file of this place may import; null: anything. */
function mayImport(from: string, target: string): boolean {
  const folder = folderOf(from);
  const to = folderOf(target);
  if (to === 'test' || to === 'bench') return folder === 'test' || folder === 'bench';
  if (folder === 'test' || folder === 'bench') return true;
  if (to === 'core') return true;
  if (folder === 'core') return false;
  if (folder === 'sys') return to === 'sys';
  if (folder === 'api') return to === 'api' && (!isIo(target) || isIo(from));
  if (folder === 'router') {
    return to !== 'cli' && (to !== 'sys' || isIo(from) || isEntry(from));
  }
  if (folder === 'cli') return to === 'cli' || to === 'api' || target === 'api/cni-conflist.ts';
  if (folder === 'page') return to === 'page' || (to === 'api' && !isIo(target));
  if (folder === 'deploy') {
    return ['deploy', 'api', 'cli'].includes(to) || target.startsWith('router/options/');
  }
  if (isIo(target) && !isIo(from) && !isEntry(from)) return false;
  if (to === 'sys') return isIo(from) || isEntry(from);
  if (to === folder) return true;
  if (folder === 'k8s') return to === 'api';
  const meshInterfaces = [
    'mesh/overlay.ts',
    'mesh/gossip-channel.ts',
    'mesh/book/page.ts',
    'mesh/status.ts',
    'mesh/members/key-book.ts',
  ];
  return to === 'mesh' && meshInterfaces.includes(target);
}

/** Files that start a process or wire it, and so may touch the world directly. */
function isEntry(path: string): boolean {
  return ['router/main.ts', 'cli/weave.ts'].includes(path);
}

test('imports follow the dependency directions', () => {
  const wrong: string[] = [];
  for (const file of files) {
    for (const specifier of file.imports) {
      const target = resolveImport(file, specifier);
      if (!specifier.startsWith('.')) {
        if (target === 'koffi' && !file.path.startsWith('sys/')) {
          wrong.push(`${file.path} imports koffi, which only sys/ may`);
        }
        continue;
      }
      if (!mayImport(file.path, target)) wrong.push(`${file.path} imports ${target}`);
    }
  }
  assert.deepEqual(wrong, []);
});

test('there are no import cycles', () => {
  const graph = new Map(
    files.map((file) => [file.path, file.imports.map((i) => resolveImport(file, i))]),
  );
  const done = new Set<string>();
  const cycles: string[] = [];
  const walk = (path: string, trail: string[]): void => {
    const at = trail.indexOf(path);
    if (at >= 0) cycles.push([...trail.slice(at), path].join(' -> '));
    if (at >= 0 || done.has(path)) return;
    for (const next of graph.get(path) ?? []) if (graph.has(next)) walk(next, [...trail, path]);
    done.add(path);
  };
  for (const path of graph.keys()) walk(path, []);
  assert.deepEqual(cycles, []);
});

test('no circle leads through the folders of router/', () => {
  /** `host` for host/bridge/bridge.ts; empty for router/compose.ts, which knows all folders. */
  const roomOf = (path: string): string | undefined => /^router\/([^/]+(?=\/)|)/.exec(path)?.[1];
  let arrows = files.flatMap((file) =>
    [...file.imports, ...lateImportsOf(file.text)].flatMap((specifier) => {
      const target = resolveImport(file, specifier);
      const [from, to] = [roomOf(file.path), roomOf(target)];
      if (from === undefined || to === undefined || from === to) return [];
      return [{ from, to, text: `${file.path} imports ${target}` }];
    }),
  );
  // An arrow is in no circle if none leads on from its end, or none to its start.
  for (let before = Infinity; arrows.length < before; ) {
    before = arrows.length;
    const starts = new Set(arrows.map(({ from }) => from));
    const ends = new Set(arrows.map(({ to }) => to));
    arrows = arrows.filter(({ from, to }) => starts.has(to) && ends.has(from));
  }
  // The rarest is the one to cut.
  const alike = (a: (typeof arrows)[number]): number =>
    arrows.filter(({ from, to }) => from === a.from && to === a.to).length;
  const wrong = arrows.sort((a, b) => alike(a) - alike(b)).map(({ text }) => text);
  assert.deepEqual(wrong, []);
});

test('sockets, files, clock reads and randomness stay in sys, io and entry points', () => {
  const outside = /^node:(fs|net|dgram|http|https|child_process|worker_threads|dns|os|tls)\b/;
  const calls = /\b(Date\.now|performance\.now|Math\.random|setTimeout|setInterval|process\.env)\b/;
  const pure = files.filter(
    ({ path }) =>
      !['sys', 'cli', 'page', 'bench', 'test', 'deploy'].includes(folderOf(path)) &&
      !isIo(path) &&
      !isEntry(path) &&
      path !== 'core/clock.ts',
  );
  const wrong: string[] = [];
  for (const file of pure) {
    for (const specifier of file.imports) {
      if (outside.test(specifier)) wrong.push(`${file.path} imports ${specifier}`);
    }
    const code = file.text.replace(/\/\*[\s\S]*?\*\/|\/\/.*$/gm, '');
    const call = calls.exec(code);
    if (call !== null) wrong.push(`${file.path} uses ${call[0]}`);
  }
  assert.deepEqual(wrong, []);
});

test('lines are at most 100 columns wide', () => {
  const wrong: string[] = [];
  for (const file of files) {
    const lines = file.text.split('\n');
    const wide = lines.findIndex(
      (line) => line.length > MAX_COLUMNS && !/https?:|['"`]/.test(line),
    );
    if (wide >= 0) wrong.push(`${file.path}:${wide + 1} is wider than ${MAX_COLUMNS} columns`);
  }
  assert.deepEqual(wrong, []);
});

test('the longest files and functions and the fullest folders are listed; no size fails', (t) => {
  const product = files.filter(({ path }) => folderOf(path) !== 'test');
  const sizes = product.map(({ path, text }) => ({ at: path, count: text.split('\n').length - 1 }));
  const report = (title: string, all: readonly { at: string; count: number }[]): void => {
    const longest = [...all].sort((a, b) => b.count - a.count).slice(0, 8);
    t.diagnostic(`${title}: ${longest.map(({ at, count }) => `${at} ${count}`).join(', ')}`);
  };
  report('longest files, in lines', sizes);
  report('longest functions, in lines', product.flatMap(functionsOf));
  const folders = new Set(product.map(({ path }) => dirname(path)));
  const inFolder = (at: string): number =>
    product.filter(({ path }) => dirname(path) === at).length;
  report(
    'fullest folders, in files',
    [...folders].map((at) => ({ at, count: inFolder(at) })),
  );
});

/** Functions and methods by their layout: the formatter closes each where it opened it. */
function functionsOf({ path, text }: SourceFile): { at: string; count: number }[] {
  const lines = text.split('\n');
  return lines.flatMap((line, start) => {
    const head = /^(\s*)(?!(?:if|for|while|switch|else|do|try|class|interface)\b)\w.*\(.*$/.exec(
      line,
    );
    if (head === null || head[1] === undefined) return [];
    // The body opens on this line, or behind the parameters, on the next line of this indentation.
    const indented = lines.findIndex((next, at) => at > start && next.startsWith(`${head[1]})`));
    const body = line.endsWith('{') ? start : indented;
    if (body < 0 || body > start + 12 || !lines[body]?.endsWith('{')) return [];
    const closing = `${head[1]}}`;
    const end = lines.findIndex((next, at) => at > body && next.startsWith(closing));
    // A call with an object ends in another way.
    if (lines[end] !== closing && lines[end] !== `${closing};`) return [];
    return [{ at: `${path}:${start + 1}`, count: end - start + 1 }];
  });
}

test('every file says on top what it is, in a kebab-case file name', () => {
  const wrong: string[] = [];
  for (const { path, text } of files) {
    if (!/^(#!.*\n)?\/(\*\*|\/)/.test(text)) wrong.push(`${path} has no header comment`);
    const name = path.split('/').pop() as string;
    if (!/^[a-z0-9-]+(\.(test|worker|d))?\.ts$/.test(name)) wrong.push(`${path} is not kebab-case`);
  }
  assert.deepEqual(wrong, []);
});

test('every folder of code has a README', () => {
  const folders = new Set(files.map((file) => folderOf(file.path)));
  const missing = [...folders].filter((f) => !existsSync(join(projectRoot, f, 'README.md')));
  assert.deepEqual(missing, []);
});

test('every citation of a specification leads to a file and a heading that exist', () => {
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
  assert.deepEqual(wrong, []);
});

/** `docs/reference/NAME.md 3, 4.1 to 4.3 and 7`: the name, and the sections behind it. */
const CITATION =
  /docs\/(protocol|reference\/[a-z-]+)\.md((?: \d+(?:\.\d+)?)(?:(?:,| to| and) \d+(?:\.\d+)?)*)?/g;

/** @returns the numbers of a reference's headings, such as `4.1`; null: there is no such file. */
function headingsOf(name: string): ReadonlySet<string> | null {
  const path = join(projectRoot, 'docs', `${name}.md`);
  if (!existsSync(path)) return null;
  const numbers = readFileSync(path, 'utf8').matchAll(/^#+ (\d+(?:\.\d+)?)\.? /gm);
  return new Set([...numbers].map(([, number]) => number as string));
}
