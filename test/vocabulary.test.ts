/**
 * Keeps the project's vocabulary standard: retired terms must not return, and an exported name must
 * mean only one thing. docs/glossary.md lists the few terms that are specific to this project.
 */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { projectRoot } from './support/vectors.js';

/** Retired terms, as lower-case regular expressions, each with the term to use instead. */
const RETIRED_TERMS: Readonly<Record<string, string>> = {
  doorkeeper: 'handshake credentials',
  'doors?': 'pre-shared key',
  'rosters?|member(ship)? lists?': 'snapshot, or trust records',
  'admission tags?': 'certificate',
  seniority: 'name priority',
  'healers?': 'v3 peer',
  'gifts?': 'range transfer',
  'complaints?': 'warning',
  surroundings: 'Env',
  'thief|thieves': 'attacker',
  'twins?': 'derived IPv6 address, or duplicate',
  'wish(es)?': 'request, or spec',
  standstill: 'stall',
  upkeep: 'maintenance',
  rehearsal: 'dry run',
  'laid(?! out)': 'applied, or installed',
  anew: 'again',
  'in vain': 'unanswered',
  'for good': 'permanently',
  'also if': 'even if',
  'somebody|whoever': 'the actor, such as "another process" or "the caller"',
};

/** Directories with generated files, or with recorded data that must keep its exact bytes. */
const SKIPPED_DIRECTORIES = /^(\..*|node_modules|dist(-.*)?|test\/vectors\/data|bench\/results)$/;

function listFiles(directory: string): string[] {
  return readdirSync(join(projectRoot, directory), { withFileTypes: true }).flatMap((entry) => {
    const path = join(directory, entry.name);
    if (entry.isDirectory()) return SKIPPED_DIRECTORIES.test(path) ? [] : listFiles(path);
    return /\.(ts|mjs|md)$/.test(path) && path !== 'test/vocabulary.test.ts' ? [path] : [];
  });
}

const files = listFiles('').map((path) => ({
  path,
  text: readFileSync(join(projectRoot, path), 'utf8'),
}));

/** Splits identifiers into lower-case words, so that `isInVain` reads as "is in vain". */
const toWords = (text: string): string =>
  text
    .replaceAll(/([a-z\d])([A-Z])/g, '$1 $2')
    .replaceAll('_', ' ')
    .toLowerCase();

test('no banned term appears in a file name, identifier, comment, message or document', () => {
  const uses = files.flatMap(({ path, text }) => {
    const words = toWords(`${path}\n${text}`);
    return Object.entries(RETIRED_TERMS).flatMap(([term, replacement]) => {
      const match = new RegExp(`\\b(${term})\\b`).exec(words);
      if (match === null) return [];
      const line = words.slice(0, match.index).split('\n').length - 1;
      return [`${path}:${line}: replace "${match[0]}" with ${replacement}`];
    });
  });
  assert.deepEqual(uses, []);
});

test('no two non-test source files export the same name', () => {
  const declaration =
    /^export (?:async |abstract )?(?:function|class|interface|type|const) (\w+)/gm;
  const exporters = new Map<string, Set<string>>();
  for (const { path, text } of files) {
    if (!path.endsWith('.ts') || path.startsWith('test/')) continue;
    for (const [, name = ''] of text.matchAll(declaration)) {
      exporters.set(name, (exporters.get(name) ?? new Set()).add(path));
    }
  }
  const duplicates = [...exporters]
    .filter(([, paths]) => paths.size > 1)
    .map(([name, paths]) => `${name}: ${[...paths].join(', ')}`);
  assert.deepEqual(duplicates, []);
});
