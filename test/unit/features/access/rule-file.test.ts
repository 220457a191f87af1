/** Tests the file format of `weave allow --file`. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  formatAllowRule,
  formatRuleFile,
  parseRule,
  parseRuleFile,
} from '../../../../features/access/rules/rule.ts';

const DOMAIN = 'weave.local.';

const parse = (text: string) => parseRuleFile(text, (from, to) => parseRule(from, to, DOMAIN));

test('a rule file may have comments, blank lines, duplicates, a byte order mark and CRLF', () => {
  const text =
    '\ufeff# Databases\r\n\r\n web\tdb:5432 # Primary\r\nWEB db.weave.local:5432/tcp\r\n';
  assert.deepEqual(parse(text).map(formatAllowRule), ['web -> db tcp/5432']);
});

test('a rule file may have rules as they are listed, and quoted fields', () => {
  const listed = ['web -> db', 'web -> db udp/53', 'any -> 2001:db8::/64 tcp/80-90'];
  assert.deepEqual(parse(listed.join('\n  ')).map(formatAllowRule), listed);
  assert.deepEqual(parse('web -> db (added by h1)').map(formatAllowRule), ['web -> db']);
  assert.deepEqual(parse('"web"\u00a0“db:80”').map(formatAllowRule), ['web -> db tcp/80']);
});

test('an exported rule file parses to the same rules even if none of its DNS names resolve', () => {
  const rules = parse(`
    any db.known:53/udp
    nobody db.new.weave.local
    app.shop db.shop.weave.local:6379
    10.0.0.0/8 '[2001:db8::/64]:80-90'
    2001:db8::1 2001:db8:1::/64
    web 192.0.2.1:9/sctp`);
  const exported = formatRuleFile(rules, DOMAIN);
  assert.deepEqual(parse(exported), rules);
  assert.match(exported, /^any db\.known\.weave\.local:53\/udp$/m);
  assert.match(exported, /^app\.shop\.weave\.local db\.shop\.weave\.local:6379$/m);
});

test('the error for an invalid rule file lists the invalid lines', () => {
  assert.throws(
    () => parse('web db\nweb to db\n\nweb db:0\nweb any\n'),
    /\n {2}line 2: expected FROM.*\n {2}line 4: expected a port.*\n {2}line 5: "any" can/,
  );
  assert.throws(() => parse('x\n'.repeat(25)), /line 10: .*\n {2}and 15 more$/);
  const tooMany = Array.from({ length: 1001 }, (_, at) => `web db${at}`).join('\n');
  assert.throws(() => parse(tooMany), /1001 rules, but the limit is 1000/);
});
