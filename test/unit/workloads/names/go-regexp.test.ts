/**
 * Tests Go-style regexp replacement. The expected results come from `ReplaceAllString` in Go 1.26.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  replaceAllGoStyle as replace,
  validateGoRegexp,
} from '../../../../workloads/names/go-regexp.ts';

test('regexp replacement matches ReplaceAllString in Go', () => {
  const named = '^[^-]+-(?P<appname>[^-]*)-[^-]+$';
  assert.equal(replace('qiuds71-seeone-1io9q', named, '$appname'), 'seeone');
  assert.equal(replace('doesnotmatch', named, '$appname'), 'doesnotmatch');
  assert.equal(replace('web', '(.*)', 'my-$1'), 'my-web', 'no extra empty match at the end');
  assert.equal(replace('a-b-c', '-', '.'), 'a.b.c');
  assert.equal(replace('abc', 'x*', '-'), '-a-b-c-');
  assert.equal(replace('web', '(w)(?P<rest>.*)', `\${rest}$1 $1x $2_ $$ $ $gone.`), 'ebw   $ $ .');
  assert.equal(replace('Prod-Web', '(?i)^prod-', ''), 'Web');
  assert.equal(replace('a😀b', '', '-'), '-a-😀-b-');
  assert.equal(replace('web', '(w)(x)?', '$0|$01|$2|$3|$1é|$constructor|'), 'w||||||eb');
});

test("patterns have Go's syntax, not JavaScript's", () => {
  assert.equal(replace('12', '^[[:digit:]]+$', 'n$0'), 'n12');
  assert.equal(replace('a.b', '\\A\\pL\\Q.\\E(?i)B\\z', 'x'), 'x');
  for (const pattern of ['(', '(?=a)', '(?<=a)b', '(a)\\1']) {
    assert.throws(() => validateGoRegexp(pattern), /error parsing regexp/, pattern);
  }
});
