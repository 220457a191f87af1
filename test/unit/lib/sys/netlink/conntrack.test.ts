/** Tests deleting conntrack entries by IP address against the real kernel. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseIp } from '../../../../../lib/core/ip.ts';
import { Conntrack } from '../../../../../lib/sys/netlink/conntrack.ts';
import { Netlink } from '../../../../../lib/sys/netlink/netlink.ts';
import { withNetns } from '../../../../../lib/sys/netns.ts';
import { Lab } from '../../../../support/lab/lab.ts';
import { requireNetns, requireTool } from '../../../../support/requirements.ts';

/**
 * Rules that enable conntrack, and DNAT a service address (ending in 9) to a backend (ending in 3).
 */
const RULES = `
  table inet t {
    chain tracked { type filter hook output priority 0; ct state new accept; }
    chain services {
      type nat hook output priority -100;
      ip daddr 10.0.0.9 dnat ip to 10.0.0.3;
      ip6 daddr fd00::9 dnat ip6 to fd00::3;
    }
  }
`;

const IPV4 = { family: 4, prefix: '10.0.0.', bits: 32, unused: 'fd00::77' };
const IPV6 = { family: 6, prefix: 'fd00::', bits: 128, unused: '10.0.0.77' };
/** The sizes of a table that is read whole, and of one that the kernel is asked to filter. */
const SMALL = 10;
const LARGE = 1_000_000;

for (const [{ family, prefix, bits, unused }, entryCount] of [
  [IPV4, SMALL],
  [IPV4, LARGE],
  [IPV6, SMALL],
  [IPV6, LARGE],
] as const) {
  test(`IPv${family} conntrack entries are deleted only for the given addresses, including DNAT targets, among ${entryCount} entries`, async (t) => {
    if (!requireNetns(t) || !requireTool(t, 'nft') || !requireTool(t, 'ping')) return;
    const lab = Lab.forTest(t);
    const netns = lab.addNetns('tracked');
    const conntrack = withNetns(`/run/netns/${netns}`, () => new Conntrack());
    t.after(() => conntrack.close());
    lab.ip(netns, [
      'link set lo up',
      ...[1, 2, 3, 4, 9].map((n) => `addr add ${prefix}${n}/${bits} dev lo`),
    ]);
    lab.nft(netns, RULES);
    const open = async (from: number, to: number): Promise<void> => {
      const argv = ['ping', '-c', '1', '-I', `${prefix}${from}`, `${prefix}${to}`];
      assert.equal((await lab.exec(netns, argv)).code, 0);
    };
    const forget = (...numbers: number[]): number =>
      conntrack.deleteEntries(
        new Set([unused, ...numbers.map((n) => `${prefix}${n}`)].map((ip) => parseIp(ip))),
        entryCount,
      );
    await open(1, 2);
    await open(2, 4);
    await open(1, 9);
    await open(1, 4);
    assert.equal(forget(2), 2, 'flows from and to the address');
    assert.equal(forget(2), 0);
    assert.equal(forget(3, 7), 1, 'to the service');
    assert.equal(forget(1), 1, 'the last one was left alone');
  });
}

test('the addresses of 20 pods share one scan of a small conntrack table', (t) => {
  const request = t.mock.method(Netlink.prototype, 'request', () => []);
  const conntrack = new Conntrack();
  t.after(() => conntrack.close());
  const addresses = Array.from({ length: 20 }, (_, n) => [`10.0.0.${n}`, `fd00::${n}`]).flat();
  conntrack.deleteEntries(new Set(addresses.map((ip) => parseIp(ip))), SMALL);
  assert.equal(request.mock.callCount(), 1);
});
