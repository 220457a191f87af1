/**
 * Tests Go-style regexp replacement. The expected results come from `ReplaceAllString` in Go 1.26.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseGoRegexp, replaceAllGoStyle } from '../../../../workloads/names/go-regexp.js';

const replace = (text: string, expression: string, template: string): string =>
  replaceAllGoStyle(text, parseGoRegexp(expression), template);

test('regexp replacement matches ReplaceAllString in Go', () => {
  const named = '^[^-]+-(?P<appname>[^-]*)-[^-]+$';
  assert.equal(replace('qiuds71-seeone-1io9q', named, '$appname'), 'seeone');
  assert.equal(replace('doesnotmatch', named, '$appname'), 'doesnotmatch');
  assert.equal(replace('web', '(.*)', 'my-$1'), 'my-web', 'no extra empty match at the end');
  assert.equal(replace('a-b-c', '-', '.'), 'a.b.c');
  assert.equal(replace('abc', 'x*', '-'), '-a-b-c-');
  assert.equal(replace('web', '(w)(?P<rest>.*)', `\${rest}$1 $1x $2_ $$ $ $gone.`), 'ebw   $ $ .');
  assert.equal(replace('Prod-Web', '(?i)^prod-', ''), 'Web');
  assert.throws(() => parseGoRegexp('('), SyntaxError);
});
