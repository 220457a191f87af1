/**
 * Checks that the documentation is consistent with the code: the generated reference is up to
 * date, and every link points to an existing file and heading.
 */
import assert from 'node:assert/strict';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { dirname, join, relative, resolve } from 'node:path';
import { test } from 'node:test';
import { StateFileName } from '../lib/api/host-resource-names.ts';
import { REFERENCE_PAGES } from '../scripts/reference/pages.ts';
import { projectRoot } from './support/vectors.ts';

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

for (const [path, render] of Object.entries(REFERENCE_PAGES)) {
  test(`${path} matches the code (run npm run docs to update it)`, async () => {
    assert.equal(readFileSync(join(projectRoot, path), 'utf8'), await render(projectRoot));
  });
}
