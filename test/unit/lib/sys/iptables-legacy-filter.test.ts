/**
 * Tests reading the iptables-legacy filter table from the real kernel.
 *
 * @tools iptables
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { readIptablesLegacyFilter } from '../../../../lib/sys/iptables-legacy-filter.ts';
import { withNetns } from '../../../../lib/sys/netns.ts';
import { requireNetns, requireTool } from '../../../support/requirements.ts';
import { runSync } from '../../../support/shell.ts';
import { addNetns } from './netns-lab.ts';

test('iptables-legacy rules with negations or source ports are not mistaken for plain rules', (t) => {
  if (!requireNetns(t) || !requireTool(t, 'iptables-legacy')) return;
  const netns = addNetns(t, 'legacy');
  const run = (rule: string): string =>
    runSync(['ip', 'netns', 'exec', netns.name, 'iptables-legacy', '-w', ...rule.split(' ')]);
  try {
    run('-P INPUT DROP');
  } catch {
    t.skip('this kernel does not support iptables-legacy');
    return;
  }
  run('-A FORWARD ! -i weave -j ACCEPT');
  run('-A FORWARD -i docker0 ! -o docker0 -j ACCEPT');
  run('-A FORWARD ! -o weave -j DROP');
  run('-A FORWARD -o docker0 -j DROP');
  run('-A INPUT ! -i weave -j ACCEPT');
  run('-A INPUT ! -p udp -j ACCEPT');
  run('-A INPUT -p udp ! --dport 53 -j ACCEPT');
  run('-A INPUT -p udp --sport 53 -j ACCEPT');
  run('-A INPUT -p udp --dport 6783:6784 -j ACCEPT');
  const { acceptedInputInterfaces, droppedOutputInterfaces, allowedUdpPorts } = withNetns(
    netns.path,
    readIptablesLegacyFilter,
  );
  const named = (names: ReadonlySet<string>): string[] => [...names].filter((name) => name !== '');
  assert.deepEqual(
    {
      acceptedInputInterfaces: named(acceptedInputInterfaces),
      droppedOutputInterfaces: named(droppedOutputInterfaces),
      allowedUdpPorts,
    },
    {
      acceptedInputInterfaces: ['docker0'],
      droppedOutputInterfaces: ['docker0'],
      allowedUdpPorts: [{ inputInterface: '', first: 6783, last: 6784 }],
    },
  );
});
