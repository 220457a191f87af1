/** Tests that routers which are limited to protocol 2 share an encrypted network's range. */
import assert from 'node:assert/strict';
import { e2e, PASSWORD, waitFullMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { allocateMany, assertDistinct } from '../../support/lab/ipam.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';

const ARGS = ['--ipalloc-range', '10.36.0.0/24'];
const LIMITED = [...ARGS, '--max-protocol-version', '2'];
const COUNT = 10;

e2e('limited and normal routers get addresses from each other', [], async (lab) => {
  const hosts = switchedHosts(lab, 3, { underlay: '4' }).hosts as [Host, Host, Host];
  const [h1, h2, h3] = hosts;
  const given: string[] = [];
  const join = async (host: Host, args: string[], ...others: Host[]): Promise<void> => {
    const peers = others.map(({ address }) => address);
    await host.startRouter({ password: PASSWORD, args, peers });
    await waitFullMesh([host, ...others]);
  };
  for (const [index, host] of hosts.entries()) {
    await join(host, host === h2 ? ARGS : LIMITED, ...hosts.slice(0, index));
    given.push(...(await allocateMany(host, COUNT, 1)));
  }
  assert.equal(given.length, hosts.length * COUNT);
  assertDistinct(given);
  for (const host of [h1, h2, h3])
    assert.doesNotMatch((await host.weave('status')).stdout, /FAULT/);
});
