/** Tests which conntrack entries are deleted when the choice of DNS server may have changed. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { parseIp } from '../../../../lib/core/ip.ts';
import { Conntrack, type ConntrackFlow } from '../../../../lib/sys/netlink/conntrack.ts';
import { DnsFlowSweeper } from '../../../../workloads/names/dns-flow-sweeper.ts';

const [HOST, LOCAL, REMOTE] = ['10.32.0.1', '10.32.0.2', '10.40.0.1'];
const ROUTING = { addresses: [HOST], yielded: [HOST], port: 6787, clientPort: 53 };

type End = readonly [address: string, port: number];
const udpFlow = (from: End, to: End, replyPort = to[1]): ConntrackFlow => ({
  protocol: 17,
  port: to[1],
  from: () => parseIp(from[0]),
  to: () => parseIp(to[0]),
  replyFrom: () => parseIp(to[0]),
  replyPort: () => replyPort,
  replyTo: () => parseIp(from[0]),
  replyToPort: () => from[1],
});
const FLOWS = {
  toFilter: udpFlow([REMOTE, 5300], [HOST, 53]),
  toRouter: udpFlow([REMOTE, 5301], [HOST, 53], 6787),
  local: udpFlow([LOCAL, 5300], [HOST, 53], 6787),
  reversed: udpFlow([HOST, 53], [REMOTE, 5300]),
  outgoing: udpFlow([HOST, 5300], [REMOTE, 53]),
};

/** Returns a function that sweeps a table with all of `FLOWS`, and lists the deleted ones. */
function createSweep(t: TestContext): (admissionVersion: number) => string[] {
  const deleted: string[] = [];
  t.mock.method(Conntrack, 'deleteFlows', (matches: (flow: ConntrackFlow) => boolean) => {
    for (const [name, flow] of Object.entries(FLOWS)) if (matches(flow)) deleted.push(name);
  });
  const sweeper = new DnsFlowSweeper((address) => address === LOCAL);
  return (admissionVersion) => {
    sweeper.sweep({ ...ROUTING, admissionVersion });
    return deleted.splice(0);
  };
}

test("a change deletes other hosts' flows, and the next sweeps delete those of late answers", (t) => {
  const sweep = createSweep(t);
  const all = ['toFilter', 'toRouter', 'reversed'];
  const late = ['reversed'];
  assert.deepEqual([1, 1, 1, 1, 1, 3].map(sweep), [all, late, late, late, [], all]);
});
