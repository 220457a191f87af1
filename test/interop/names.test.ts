/**
 * Tests DNS name replication between v3 peers and a legacy peer. Requires the Weave Net 2 `weaver`
 * binary:
 *
 *   WEAVE_REAL_ROUTER=/path/to/weaver npm test -- interop --only names
 *
 *   [h1] v3 ── [h2] legacy ── [h3] v3      h1 and h3 are connected only through h2
 *
 * Each host serves DNS on 127.0.0.1. Names are added through the HTTP API, which both versions
 * provide.
 *
 * @tools dig ethtool iptables
 */
import assert from 'node:assert/strict';
import { e2e, PASSWORD } from '../support/e2e.ts';
import { type Host, ownRouter } from '../support/lab/host.ts';
import type { Lab } from '../support/lab/lab.ts';
import { legacyRouter, REAL_ROUTER_VARIABLE } from '../support/lab/real-router.ts';
import { switchedHosts } from '../support/lab/topologies.ts';
import { dig, digShort } from '../support/traffic/dns-client.ts';
import { waitFor } from '../support/wait.ts';

const binary = process.env[REAL_ROUTER_VARIABLE] ?? '';
const legacy = legacyRouter(binary, { names: true });
const TOOLS = ['iptables', 'dig'];
const SPREAD_MS = 1_000;
const FORM = { 'Content-Type': 'application/x-www-form-urlencoded' };

async function add(host: Host, container: string, address: string, fqdn: string): Promise<void> {
  const path = `/name/${container}/${encodeURIComponent(address)}`;
  const { status, body } = await host.api('PUT', path, `fqdn=${fqdn}`, FORM);
  assert.deepEqual([status, body], [204, '']);
}

const ask = (lab: Lab, host: Host, ...query: string[]): Promise<string[]> =>
  digShort(lab, host.netns, '127.0.0.1', ...query);

function waitForAnswer(
  lab: Lab,
  host: Host,
  query: readonly string[],
  data: readonly string[],
  deadlineMs = SPREAD_MS,
): Promise<unknown> {
  return waitFor(`${query.join(' ')} as "${data}" on ${host.label}`, deadlineMs, async () => {
    return `${await ask(lab, host, ...query)}` === `${data}`;
  });
}

function interop(name: string, body: (lab: Lab) => Promise<void>): void {
  e2e(name, TOOLS, async (lab, t) => {
    if (binary === '') {
      t.skip(`requires ${REAL_ROUTER_VARIABLE}, the path to the Weave Net 2 weaver binary`);
      return;
    }
    await body(lab);
  });
}

async function startChain(lab: Lab, legacyArgs: string[] = []): Promise<[Host, Host, Host]> {
  const { hosts } = switchedHosts(lab, 3, { kinds: [ownRouter, legacy, ownRouter] });
  const [h1, h2, h3] = hosts as [Host, Host, Host];
  h1.block(h3);
  h3.block(h1);
  const args = ['--resolv-conf=', '--dns-listen-address=127.0.0.1:53'];
  await h1.startRouter({ password: PASSWORD, args });
  await h2.startRouter({ password: PASSWORD, args: legacyArgs, peers: [h1.address] });
  await h3.startRouter({ password: PASSWORD, args, peers: [h2.address] });
  await h1.waitEstablished(h2);
  await h3.waitEstablished(h2);
  return [h1, h2, h3];
}

interop('added and deleted DNS names replicate between legacy and v3 peers', async (lab) => {
  const hosts = await startChain(lab);
  const [h1, h2, h3] = hosts;
  await add(h1, 'c1', '10.32.0.1', 'ours.weave.local');
  await add(h2, 'c2', '10.32.0.2', 'Theirs.weave.local');
  await add(h3, 'c3', '10.32.0.3', 'ours.weave.local');
  for (const host of hosts) {
    await waitForAnswer(lab, host, ['ours.weave.local'], ['10.32.0.1', '10.32.0.3']);
    await waitForAnswer(lab, host, ['theirs.weave.local'], ['10.32.0.2']);
    await waitForAnswer(lab, host, ['-x', '10.32.0.2'], ['Theirs.weave.local.']);
  }
  await h1.api('DELETE', '/name/c1/10.32.0.1?fqdn=ours.weave.local');
  await h2.api('DELETE', '/name/c2');
  for (const host of hosts) {
    await waitForAnswer(lab, host, ['ours.weave.local'], ['10.32.0.3']);
    assert.equal(
      (await dig(lab, host.netns, '127.0.0.1', 'theirs.weave.local')).status,
      'NXDOMAIN',
    );
  }
  // A deleted name resolves again after it is re-added.
  await add(h1, 'c1', '10.32.0.1', 'ours.weave.local');
  for (const host of hosts) {
    await waitForAnswer(lab, host, ['ours.weave.local'], ['10.32.0.1', '10.32.0.3']);
  }
  for (const host of hosts) assert.ok(host.router?.running());
});

interop(
  'AAAA and SRV records propagate through a legacy peer that does not support them',
  async (lab) => {
    const [h1, h2, h3] = await startChain(lab);
    await h1.weaveOk('dns-add', 'fd00::1', '10.32.0.1', '-h', 'six.weave.local');
    await h1.weaveOk('dns-add', '--srv', '0 5 80 six.weave.local', '-h', '_http._tcp.weave.local');
    await waitForAnswer(lab, h3, ['six.weave.local', 'AAAA'], ['fd00::1'], 5_000);
    await waitForAnswer(
      lab,
      h3,
      ['_http._tcp.weave.local', 'SRV'],
      ['0 5 80 six.weave.local.'],
      5_000,
    );
    await waitForAnswer(lab, h2, ['six.weave.local'], ['10.32.0.1']);
    assert.deepEqual(await ask(lab, h2, 'six.weave.local', 'AAAA'), []);
  },
);

interop('DNS names converge after a v3 peer or a legacy peer crashes and restarts', async (lab) => {
  const [h1, h2, h3] = await startChain(lab);
  await add(h1, 'c1', '10.32.0.1', 'one.weave.local');
  await add(h2, 'c2', '10.32.0.2', 'two.weave.local');
  await waitForAnswer(lab, h3, ['one.weave.local'], ['10.32.0.1']);
  await h1.stopRouter('SIGKILL');
  await waitForAnswer(lab, h2, ['one.weave.local'], [], 10_000);
  await waitForAnswer(lab, h3, ['one.weave.local'], [], 10_000);
  await h1.startRouter({
    password: PASSWORD,
    args: ['--resolv-conf=', '--dns-listen-address=127.0.0.1:53'],
    peers: [h2.address],
  });
  await waitForAnswer(lab, h3, ['one.weave.local'], ['10.32.0.1'], 40_000);
  await waitForAnswer(lab, h1, ['two.weave.local'], ['10.32.0.2'], 40_000);
  // Weave Net 2 loses manually added names on restart, so they must disappear from its neighbours
  // too.
  await h2.stopRouter('SIGKILL');
  await h2.startRouter({ password: PASSWORD, peers: [h1.address, h3.address] });
  await waitForAnswer(lab, h2, ['one.weave.local'], ['10.32.0.1'], 40_000);
  for (const host of [h1, h2, h3]) await waitForAnswer(lab, host, ['two.weave.local'], [], 40_000);
});

interop('unusual nicknames and container IDs survive a full exchange of state', async (lab) => {
  const hosts = await startChain(lab, ['--nickname', 'old höst']);
  const [h1, h2] = hosts;
  await add(h1, 'our%20id', '10.32.0.1', 'web.weave.local');
  await add(h2, 'their%20id', '10.32.0.2', 'web.weave.local');
  const waitForBoth = async (): Promise<void> => {
    for (const host of hosts) {
      await waitForAnswer(lab, host, ['web.weave.local'], ['10.32.0.1', '10.32.0.2'], 10_000);
    }
  };
  await waitForBoth();
  // On a new connection, each side sends the other's entries back to it.
  await h2.stopRouter();
  await h2.startRouter({
    password: PASSWORD,
    args: ['--nickname', 'old höst'],
    peers: [h1.address, hosts[2].address],
  });
  await h1.waitEstablished(h2);
  await add(h2, 'their%20id', '10.32.0.2', 'web.weave.local');
  await waitForBoth();
  assert.match(await h1.weaveOk('status', 'peers'), /\(old%20h%C3%B6st\)/);
  assert.match(await h1.weaveOk('status', 'dns'), /their%20id/);
});
