/** Checks the tables of the security documents against the code. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { REACHABILITY, type ZoneFeature } from '../../host/firewall/zones.ts';
import { CONTROL_TAG } from '../../mesh/gossip/control-message.ts';
import { HOST_RECORD_TYPE, RECORD_AUTHORITY } from '../../mesh/records/signed-record.ts';
import { readTableRows } from '../support/markdown-tables.ts';

const rows = readTableRows('spec/security-details.md', 'Messages and records');
const findRow = (pattern: string) => rows.find(([name = '']) => new RegExp(pattern).test(name));

test('the threat model lists every control message and gossip channel', () => {
  const [, ...channels] = readTableRows('ARCHITECTURE.md', 'Gossip channels').map(
    ([name = '']) => name,
  );
  assert.ok(channels.includes('`topology`'));
  const tags = Object.values(CONTROL_TAG).map((tag) => `tag ${tag}\\b`);
  for (const pattern of [...tags, ...channels]) assert.ok(findRow(pattern), pattern);
});

test('the threat model gives the role that each record type requires', () => {
  const senders = { member: /^member/, admin: /^admin/ };
  for (const [name, type] of Object.entries(HOST_RECORD_TYPE)) {
    const authority = RECORD_AUTHORITY[name as keyof typeof HOST_RECORD_TYPE];
    assert.match(findRow(`type ${type}:`)?.[1] ?? '', senders[authority], name);
  }
});

test('the security guide shows the same table of zones as the firewall', () => {
  const [[, ...sources] = [], ...lines] = readTableRows('docs/security.md', 'Who may reach what');
  const toZone = (text: string) => text.toLowerCase().replaceAll(' ', '-');
  const cells: Record<string, true | ZoneFeature> = {
    yes: true,
    'exit node': 'exit-node',
    '`weave expose`': 'expose',
    Kubernetes: 'kubernetes',
  };
  const readColumn = (column: number) =>
    lines.flatMap(([name = '', ...row]) => {
      const cell = row[column] ?? '';
      return cell === 'no' ? [] : [[toZone(/[\w ]+/.exec(name)?.[0] ?? ''), cells[cell]]];
    });
  const shown = sources.map((name, column) => [
    toZone(name),
    Object.fromEntries(readColumn(column)),
  ]);
  assert.deepEqual(Object.fromEntries(shown), REACHABILITY);
});
