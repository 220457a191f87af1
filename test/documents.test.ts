/**
 * Checks that the documentation is consistent with the code: command and option tables match
 * `--help`, and every link points to an existing file and heading.
 */
import assert from 'node:assert/strict';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { dirname, join, relative, resolve } from 'node:path';
import { test } from 'node:test';
import { StateFileName } from '../api/host-resource-names.js';
import { COMMAND_GROUPS } from '../cli/command-list.js';
import { listDocumentPaths } from '../deploy/package/document-paths.js';
import { optionGroups } from '../router/options/option-table.js';
import { regenerateDocumentTables } from '../scripts/regenerate-doc-tables.js';
import { projectRoot } from './support/vectors.js';

const IGNORED_DIRECTORIES = new Set(['node_modules', 'dist', 'dist-packages', '.git', '.tmp']);

function filesIn(folder: string, ending: string): string[] {
  return readdirSync(folder, { withFileTypes: true }).flatMap((entry) => {
    const path = join(folder, entry.name);
    if (entry.isDirectory())
      return IGNORED_DIRECTORIES.has(entry.name) ? [] : filesIn(path, ending);
    return entry.name.endsWith(ending) ? [path] : [];
  });
}

/**
 * Returns the paths of all Markdown files under a directory, including READMEs in source
 * directories.
 */
const documentsIn = (folder: string): string[] => filesIn(folder, '.md');

const withoutCode = (text: string): string =>
  text.replace(/^```[\s\S]*?^```/gm, '').replace(/`[^`\n]*`/g, 'code');

/**
 * Returns the heading anchors that GitHub generates for a document. Duplicates get a numeric
 * suffix.
 */
function anchorsOf(path: string): ReadonlySet<string> {
  const text = readFileSync(path, 'utf8').replace(/^```[\s\S]*?^```/gm, '');
  const seen = new Map<string, number>();
  const anchors = [...text.matchAll(/^#{1,6} +(.+?) *$/gm)].map(([, heading = '']) => {
    const plain = heading.replace(/\[([^\]]*)\]\([^)]*\)/g, '$1').toLowerCase();
    const anchor = plain.replace(/[^\p{L}\p{N} _-]/gu, '').replaceAll(' ', '-');
    const count = seen.get(anchor) ?? 0;
    seen.set(anchor, count + 1);
    return count === 0 ? anchor : `${anchor}-${count}`;
  });
  return new Set(anchors);
}

test('every link in the documentation points to an existing file and heading', () => {
  const wrong: string[] = [];
  for (const path of documentsIn(projectRoot)) {
    const links = withoutCode(readFileSync(path, 'utf8')).matchAll(/\]\(([^)\s]+)\)/g);
    for (const [, link = ''] of links) {
      if (/^[a-z]+:/.test(link)) continue;
      const [file = '', anchor] = link.split('#');
      const target = file === '' ? path : resolve(dirname(path), file);
      const isThere = existsSync(target) && (anchor === undefined || anchorsOf(target).has(anchor));
      if (!isThere) wrong.push(`${relative(projectRoot, path)}: ${link}`);
    }
  }
  assert.deepEqual(wrong, []);
});

test('every source file mentioned in a document or comment exists', () => {
  const sources = ['.ts', '.tsx'].flatMap((ending) => filesIn(projectRoot, ending));
  const wrong = [...documentsIn(projectRoot), ...sources].flatMap((path) => {
    const text = readFileSync(path, 'utf8');
    const prose = path.endsWith('.md') ? [text] : (text.match(/^ *(?:\/\/|\/?\*).*/gm) ?? []);
    return [...prose.join('\n').matchAll(/(?<![\w./-])(?:\.+\/)*(\w[\w./-]*\.tsx?)\b/g)]
      .filter(([, name]) => !sources.some((source) => source.endsWith(`/${name}`)))
      .map(([name]) => `${relative(projectRoot, path)}: ${name}`);
  });
  assert.deepEqual(wrong, []);
});

test('ARCHITECTURE.md mentions every gossip channel, worker thread and state file', () => {
  const text = readFileSync(join(projectRoot, 'ARCHITECTURE.md'), 'utf8');
  const sources = filesIn(projectRoot, '.ts')
    .map((path) => relative(projectRoot, path))
    .filter((path) => !/^(test|bench)\//.test(path));
  const isChannel = /^(?:export )?class .* implements .*(?:AnyChannel|GossipChannel)\b/m;
  const owners = sources.filter(
    (path) =>
      path.endsWith('.worker.ts') || isChannel.test(readFileSync(join(projectRoot, path), 'utf8')),
  );
  const wanted = [...owners, ...Object.values(StateFileName)];
  // The surrogate only relays channels that this router does not implement.
  const missing = wanted.filter(
    (name) => !text.includes(`\`${name}\``) && name !== 'mesh/gossip/relay-only-channel.ts',
  );
  assert.deepEqual(missing, []);
  const paths = [...text.matchAll(/`(\w+\/[\w/-]+\.\w+)`/g)].map(([, path]) => path as string);
  assert.deepEqual(
    paths.filter((path) => !existsSync(join(projectRoot, path))),
    [],
  );
});

test('the command and option tables in the documentation match --help (run npm run docs to update them)', () => {
  for (const path of listDocumentPaths(projectRoot)) {
    const text = readFileSync(path, 'utf8');
    assert.equal(text, regenerateDocumentTables(text), path);
  }
});

test('the documentation has a table for every group of commands and options', () => {
  const text = listDocumentPaths(projectRoot)
    .map((path) => readFileSync(path, 'utf8'))
    .join('');
  const groups = [
    ...COMMAND_GROUPS.map(([title]) => `commands: ${title}`),
    ...Object.keys(optionGroups).map((title) => `options: ${title}`),
  ];
  const missing = groups.filter((group) => !text.includes(`<!-- ${group} -->`));
  assert.deepEqual(missing, []);
});
