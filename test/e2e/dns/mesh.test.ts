/**
 * Tests DNS across a mesh: record propagation and expiry, restarts, IPv4-only hosts, custom domains
 * and listen addresses, and relaying through a router with DNS disabled.
 *
 *   h1 198.51.100.1 ──┐
 *   h2 … h5 ──────────┴── switch          each host queries its own server on loopback
 *
 * @tools dig
 */
import assert from 'node:assert/strict';
import { reportDuration } from '../../support/durations.ts';
import { attachWorkloadPerHost, e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { dig, digShort } from '../../support/traffic/dns-client.ts';
import { FINE_INTERVAL_MS, waitFor } from '../../support/wait.ts';

const TOOLS = ['dig'];
/**
 * Generous timeout for slow machines. The documented limit for removing a killed host's records is
 * 10 s.
 */
const WAIT_MS = 60_000;
const NO_UPSTREAM = ['--resolv-conf=', '--dns-listen-address=0.0.0.0:53'];

const ask = (lab: Lab, host: Host, ...words: string[]): Promise<string[]> =>
  digShort(lab, host.netns, '127.0.0.1', ...words);

/** Waits until the name resolves to exactly these addresses on the host. */
function waitForAddresses(
  lab: Lab,
  host: Host,
  name: string,
  addresses: readonly string[],
  deadlineMs: number,
): Promise<unknown> {
  const what = `${name} as "${addresses}" on ${host.label}`;
  const same = async (): Promise<boolean> => `${await ask(lab, host, name)}` === `${addresses}`;
  return waitFor(what, deadlineMs, same, FINE_INTERVAL_MS);
}

e2e(
  'DNS records propagate to five hosts and expire when the publishing host is killed',
  TOOLS,
  async (lab, t) => {
    const { hosts } = switchedHosts(lab, 5);
    await startMesh(hosts, { password: PASSWORD, args: NO_UPSTREAM });
    const tookMs: number[] = [];
    for (const [index, host] of hosts.entries()) {
      const name = `n${index}.weave.local`;
      await host.weaveOk('dns-add', `10.1.0.${index + 1}`, '-h', name);
      const startedMs = performance.now();
      await Promise.all(
        hosts.map((other) => waitForAddresses(lab, other, name, [`10.1.0.${index + 1}`], WAIT_MS)),
      );
      tookMs.push(performance.now() - startedMs);
    }
    // Use the median, so that a single stall of the test machine does not exceed the limit.
    const medianMs = tookMs.sort((a, b) => a - b)[2] as number;
    reportDuration('dns-propagation', medianMs);
    const [h1, ...rest] = hosts as [Host, ...Host[]];
    await h1.stopRouter('SIGKILL');
    const killedMs = performance.now();
    await Promise.all(
      rest.map((host) => waitForAddresses(lab, host, 'n0.weave.local', [], WAIT_MS)),
    );
    t.diagnostic(
      `names of a killed host were gone after ${Math.round(performance.now() - killedMs)} ms`,
    );
    assert.deepEqual(await ask(lab, rest[0] as Host, 'n1.weave.local'), ['10.1.0.2']);
    // Weave Net 2 smoke test 255: a restarted router republishes its records, including manually
    // added ones.
    const peers = [(rest[0] as Host).address];
    await h1.startRouter({ peers, password: PASSWORD, args: NO_UPSTREAM });
    assert.deepEqual(await ask(lab, h1, 'n0.weave.local'), ['10.1.0.1']);
    await Promise.all(
      rest.map((host) => waitForAddresses(lab, host, 'n0.weave.local', ['10.1.0.1'], 20_000)),
    );
    await waitForAddresses(lab, h1, 'n4.weave.local', ['10.1.0.5'], 20_000);
  },
);

e2e(
  'a router restart keeps the DNS records of existing workloads and drops those of deleted ones',
  TOOLS,
  async (lab) => {
    const { hosts } = switchedHosts(lab, 1);
    const [h1] = hosts as [Host];
    await h1.startRouter({ args: NO_UPSTREAM });
    const stays = await Workload.attach(h1, 'c1', '10.40.0.1/16', ['--name', 'stays']);
    const goes = await Workload.attach(h1, 'c2', '10.40.0.2/16', ['--name', 'goes']);
    await h1.weaveOk('dns-add', stays.netns, '-h', 'second.weave.local');
    await h1.weaveOk('expose', '10.40.0.254/16', '-h', 'host.weave.local');
    await h1.stopRouter();
    lab.removeNetns(goes.netns);
    await h1.startRouter({ args: NO_UPSTREAM });
    const names = ['stays', 'second', 'host', 'goes'].map((name) => ask(lab, h1, name));
    assert.deepEqual(await Promise.all(names), [['10.40.0.1'], ['10.40.0.1'], ['10.40.0.254'], []]);
    await h1.weaveOk('detach', '10.40.0.1/16', stays.netns);
    await waitForAddresses(lab, h1, 'stays', [], 5_000);
  },
);

e2e(
  'the DNS server uses the configured domain, TTL and listen address, even with IPv6 disabled',
  TOOLS,
  async (lab) => {
    const { hosts } = switchedHosts(lab, 2, { underlay: '4' });
    const [h1, h2] = hosts as [Host, Host];
    for (const key of ['all', 'default', 'lo']) {
      lab.sysctl(h1.netns, `net/ipv6/conf/${key}/disable_ipv6`, '1');
    }
    const domain = ['--dns-domain', 'foo.bar', '--dns-ttl', '30', ...NO_UPSTREAM];
    await h1.startRouter({ args: [...domain, '--dns-listen-address', ':53'] });
    const listen = ['--dns-listen-address', `${h2.address}:53`];
    await h2.startRouter({ args: [...domain, ...listen], peers: [h1.address] });
    await h1.waitEstablished(h2);
    await h1.weaveOk('dns-add', '10.1.0.1', 'fd00::1', '-h', 'one.foo.bar');
    const foreign = await h1.weave('dns-add', '10.1.0.1', '-h', 'one.weave.local');
    assert.match(
      foreign.stderr,
      /is outside this network's DNS domain, foo\.bar\.?; nothing was added/,
    );
    await waitFor('name on the other host', 1_000, async () => {
      return (await digShort(lab, h2.netns, h2.address, 'one.foo.bar')).length === 1;
    });
    assert.deepEqual(await digShort(lab, h1.netns, h2.address, 'one.foo.bar', 'AAAA'), ['fd00::1']);
    const { answers } = await dig(lab, h1.netns, '127.0.0.1', 'one.foo.bar');
    assert.deepEqual(answers, ['one.foo.bar. 30 IN A 10.1.0.1']);
    assert.equal((await dig(lab, h1.netns, '127.0.0.1', 'one.weave.local')).status, 'SERVFAIL');
    await assert.rejects(dig(lab, h2.netns, '127.0.0.1', 'one.foo.bar'));
    assert.equal(await h2.weaveOk('dns-args'), `--dns=${h2.address} --dns-search=foo.bar.`);
    const page = await h2.weaveOk('status');
    assert.match(page, / {2}Service: dns\n {9}Domain: foo\.bar\.\n {7}Upstream: none\n/);
    // Weave Net 2 smoke test 205: --no-dns disables the server, its status section and its
    // commands.
    await h2.stopRouter();
    await h2.startRouter({ args: ['--no-dns'], peers: [h1.address] });
    await assert.rejects(dig(lab, h2.netns, h2.address, 'one.foo.bar'));
    assert.equal(await h2.weaveOk('dns-args'), '');
    assert.equal((await h2.weave('status', 'dns')).code, 4);
    assert.doesNotMatch(await h2.weaveOk('status'), /dns/);
    const occupied = await h2.weave('dns-lookup', 'one');
    assert.deepEqual(
      [occupied.code, occupied.stderr],
      [4, 'DNS is disabled on this router (--no-dns)\n'],
    );
  },
);

e2e('a router with --no-dns relays the DNS records of other peers', TOOLS, async (lab) => {
  const { hosts } = switchedHosts(lab, 3);
  const [h1, h2, h3] = hosts as [Host, Host, Host];
  h1.block(h3);
  h3.block(h1);
  await h1.startRouter({ args: NO_UPSTREAM });
  await h2.startRouter({ args: ['--no-dns'], peers: [h1.address] });
  await h3.startRouter({ args: NO_UPSTREAM, peers: [h2.address] });
  await h1.waitEstablished(h2);
  await h2.waitEstablished(h3);
  await attachWorkloadPerHost([h1, h3]);
  await h1.weaveOk('dns-add', '10.1.0.1', 'fd00::1', '-h', 'far.weave.local');
  await waitForAddresses(lab, h3, 'far.weave.local', ['10.1.0.1'], 5_000);
  await waitFor('IPv6 address', 5_000, async () => {
    return (await ask(lab, h3, 'far.weave.local', 'AAAA')).length === 1;
  });
});
