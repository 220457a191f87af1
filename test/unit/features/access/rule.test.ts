/** Tests parsing `weave allow` rules from user input and from the form that hosts exchange. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  formatAllowRule,
  formatCanonicalRule,
  formatRuleFileLine,
  parseCanonicalRule,
  parseRule,
} from '../../../../features/access/rules/rule.ts';
import { fc } from '../../../support/fast-check.ts';

const parse = (text: string) => parseRule(...(text.split(' ') as [string, string]), 'weave.local.');

test('normalises each allow rule to a canonical form', () => {
  for (const [typed, shown] of [
    ['Web DB.weave.local.:5432', 'web -> db tcp/5432'],
    ['any db.shop:53/UDP', 'any -> db.shop udp/53'],
    ['10.1.2.3/16 192.0.2.7:8000-8010', '10.1.0.0/16 -> 192.0.2.7/32 tcp/8000-8010'],
    ['fd00::1 [2001:DB8::5/64]:80/sctp', 'fd00::1/128 -> 2001:db8::/64 sctp/80'],
    ['nobody 2001:db8::1', 'nobody -> 2001:db8::1/128'],
  ] as const) {
    assert.equal(formatAllowRule(parse(typed)), shown);
    assert.deepEqual(parseCanonicalRule(formatCanonicalRule(parse(typed))), parse(typed));
    assert.deepEqual(parse(formatRuleFileLine(parse(typed), '.')), parse(typed));
  }
});

test('rejects malformed or misleading allow rules', () => {
  for (const [typed, reason] of [
    ['web any', /can't be a target/],
    ['any.weave.local db', /is a keyword/],
    ['Nobody.weave.local. db', /is a keyword/],
    ['nobody db:22', /cannot block individual ports/],
    ['0.0.0.0/0 db', /use "any"/],
    ['web 10.1.2', /expected a name/],
    ['web *', /expected a name/],
    ['web:80 db', /expected a name/],
    ...['db:', 'db:0', 'db:65536', 'db:90-80', 'db:80/icmp'].map(
      (to) => [`web ${to}`, /expected a port/] as const,
    ),
  ] as const) {
    assert.throws(() => parse(typed), reason, typed);
  }
});

test('every valid allow rule survives a round trip through its wire format', async () => {
  const parts = ['a', 'B', '1', '.', '-', '_', ':', '/', '[', ']', 'any', '::', '.weave.local'];
  const word = fc.array(fc.constantFrom(...parts), { maxLength: 6 }).map((all) => all.join(''));
  await fc.assert(
    fc.property(word, word, (from, to) => {
      const rule = (() => {
        try {
          return parse(`${from} ${to}`);
        } catch {
          return null;
        }
      })();
      if (rule !== null) assert.deepEqual(parseCanonicalRule(formatCanonicalRule(rule)), rule);
    }),
    { numRuns: 20_000 },
  );
});
