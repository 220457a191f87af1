/** Checks the declarations of all kinds of problems. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { listProblemKinds } from '../../../scripts/reference/problems.ts';
import { findSources } from '../../../scripts/reference/sources.ts';
import { projectRoot } from '../../support/vectors.ts';

/** Before adding a kind, look for one that calls for the same action. */
const MAX_KINDS = 120;
const DECLARATION = /\b(\w+)\s*=\s*define(?:Fault|Warning)\(/g;

const kinds = await listProblemKinds(projectRoot);
const codes = kinds.map(({ code }) => code);

test('the codes are few, unique and in kebab case', () => {
  assert.ok(codes.length > 0 && codes.length <= MAX_KINDS, `there are ${codes.length} codes`);
  assert.deepEqual(
    codes.filter((code, at) => codes.indexOf(code) !== at || !/^[a-z\d]+(-[a-z\d]+)*$/.test(code)),
    [],
  );
});

test('every declared kind is listed, and is used by the product', () => {
  const sources = findSources(projectRoot, /./);
  const names = sources.flatMap(({ text }) => [...text.matchAll(DECLARATION)].map(([, n]) => n));
  assert.equal(names.length, kinds.length, 'each kind must be exported, in upper case');
  // Mentioning a kind in an import or a comment, or comparing with its code, creates no problem.
  const code = sources
    .map(({ text }) => text.replace(/^(import|export) \{[^}]*\}|^\s*(\/\/|\/?\*).*/gm, ''))
    .join('\n')
    .replace(DECLARATION, '');
  assert.deepEqual(
    names.filter((name) => !new RegExp(`\\b${name}\\b(?!\\.code)`).test(code)),
    [],
  );
});

test('no general advice removes a rule', () => {
  const removal = /allow\b[^']*--remove|(?<!not |never )\b(remove|delete) (the|its|this) rules?\b/i;
  assert.deepEqual(
    kinds.filter(({ advice }) => removal.test(advice)).map(({ code }) => code),
    [],
  );
});
