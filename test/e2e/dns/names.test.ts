/**
 * Resolves workload names from inside workloads, using dig, ping and busybox.
 *
 *   c1 10.40.0.1 ── [h1] 10.40.0.101 ─┐
 *   c2 10.40.0.2 ── [h2] 10.40.0.102 ─┴── switch
 *
 * Each host is exposed at the address shown, and its workloads send DNS queries there.
 *
 * @suite ci
 * @tools busybox dig
 */
import assert from 'node:assert/strict';
import { attachWorkloadPerHost, e2e, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { dig, digShort, setResolvConf } from '../../support/traffic/dns-client.ts';
import { secondsUnderLoad, waitFor } from '../../support/wait.ts';

const TOOLS = ['dig', 'busybox'];
const SERVED_MS = 5_000;
/** Time allowed for the router to notice that a workload's bridge port has disappeared. */
const REMOVAL_MS = 5_000;

const serverOf = (host: Host): string => `10.40.0.10${host.label.slice(1)}`;

async function start(lab: Lab): Promise<{ hosts: [Host, Host]; c1: Workload; c2: Workload }> {
  const { hosts } = switchedHosts(lab, 2);
  await startMesh(hosts, { args: ['--resolv-conf='] });
  const workloads = await attachWorkloadPerHost(hosts);
  const [c1, c2] = workloads as [Workload, Workload];
  for (const host of hosts) {
    await host.weaveOk('expose', `${serverOf(host)}/16`, '-h', `${host.label}.weave.local`);
  }
  for (const { host, netns } of [c1, c2]) {
    setResolvConf(lab, netns, `nameserver ${serverOf(host)}\nsearch weave.local\n`);
    await waitFor(`DNS on ${host.label}`, SERVED_MS, async () => {
      return (await dig(lab, netns, serverOf(host), 'h1.weave.local')).status === 'NOERROR';
    });
  }
  return { hosts: hosts as [Host, Host], c1, c2 };
}

e2e(
  'workloads on other hosts resolve by FQDN, short name and reverse lookup, ignoring case',
  TOOLS,
  async (lab) => {
    const { hosts, c1, c2 } = await start(lab);
    const [h1, h2] = hosts;
    await h2.weaveOk('dns-add', c2.netns, '-h', 'SeeTwo.weave.local');
    const ask = (...words: string[]) => dig(lab, c1.netns, serverOf(h1), ...words);
    await waitFor('name of the other host', 1_000, async () => {
      return (await ask('seetwo.weave.local')).answers.length === 1;
    });
    // Weave Net 2 smoke tests 210 and 230: ping and nslookup accept full and short names.
    for (const name of ['seetwo.weave.local', 'seetwo']) {
      const ping = await c1.exec(['ping', '-c', '1', '-W', `${secondsUnderLoad(2)}`, name]);
      assert.equal(ping.code, 0, `${ping.stdout}${ping.stderr}`);
      const looked = await c1.exec(['busybox', 'nslookup', name]);
      assert.match(looked.stdout, /Address( \d)?: 10\.40\.0\.2\b/, name);
    }
    // Weave Net 2 smoke test 245: the response preserves the case of the query.
    const { answers, flags } = await ask('SEEtwo.Weave.LOCAL');
    assert.deepEqual(answers, ['SEEtwo.Weave.LOCAL. 1 IN A 10.40.0.2']);
    assert.deepEqual(flags, ['qr', 'aa', 'rd', 'ra']);
    // Weave Net 2 smoke test 265: reverse lookups.
    assert.deepEqual(await digShort(lab, c1.netns, serverOf(h1), '-x', '10.40.0.2'), [
      'SeeTwo.weave.local.',
    ]);
    const reverse = await c1.exec(['busybox', 'nslookup', '10.40.0.2']);
    assert.match(reverse.stdout, /SeeTwo\.weave\.local/);
    // Weave Net 2 smoke test 250: NXDOMAIN and NODATA are distinguished, and both include an SOA
    // record.
    const nothing = await ask('nope.weave.local');
    assert.deepEqual([nothing.status, nothing.answers], ['NXDOMAIN', []]);
    assert.match(nothing.authorities.join(), /^weave\.local\. 1 IN SOA /);
    const mx = await ask('seetwo.weave.local', 'MX');
    assert.deepEqual([mx.status, mx.answers, mx.authorities.length], ['NOERROR', [], 1]);
    assert.equal((await ask('-x', '10.40.0.77')).status, 'NXDOMAIN');
    // Weave Net 2 smoke test 200: an exposed address can have a name.
    assert.deepEqual(await digShort(lab, c2.netns, serverOf(h2), 'h1.weave.local'), [
      '10.40.0.101',
    ]);
    assert.equal(await h1.weaveOk('dns-lookup', 'seetwo'), '10.40.0.2\n');
  },
);

e2e(
  'DNS shuffles replica addresses, and serves AAAA, SRV, CNAME and subdomain records',
  TOOLS,
  async (lab) => {
    const { hosts, c1, c2 } = await start(lab);
    const [h1, h2] = hosts;
    await h1.weaveOk('dns-add', c1.netns, '-h', 'web.weave.local');
    await h2.weaveOk('dns-add', c2.netns, '-h', 'web.weave.local');
    await h2.weaveOk('dns-add', 'fd00::2', '-h', 'web.weave.local');
    await h2.weaveOk('dns-add', '--cname', 'web.weave.local', '-h', 'alias.weave.local');
    await h2.weaveOk(
      'dns-add',
      '--srv',
      '10 60 80 web.weave.local',
      '-h',
      '_http._tcp.weave.local',
    );
    await h1.weaveOk('dns-add', '192.0.2.9', '-h', 'a.sub.weave.local');
    const ask = (...words: string[]) => digShort(lab, c1.netns, serverOf(h1), ...words);
    await waitFor('both replicas and the service', 1_000, async () => {
      const service = await ask('_http._tcp.weave.local', 'SRV');
      return service.length === 1 && (await ask('web.weave.local')).length === 2;
    });
    // Weave Net 2 smoke test 210: responses are shuffled to balance load across replicas.
    const firsts = new Set<string>();
    await waitFor('both orderings of the DNS records', 10_000, async () => {
      const { answers } = await dig(lab, c1.netns, serverOf(h1), 'web.weave.local');
      firsts.add(answers[0] ?? '');
      return firsts.size === 2;
    });
    assert.deepEqual(await ask('web.weave.local', 'AAAA'), ['fd00::2']);
    assert.deepEqual(await ask('-x', 'fd00::2'), ['web.weave.local.']);
    assert.deepEqual(await ask('_http._tcp.weave.local', 'SRV'), ['10 60 80 web.weave.local.']);
    const alias = ['10.40.0.1', '10.40.0.2', 'web.weave.local.'];
    assert.deepEqual(await ask('alias.weave.local'), alias);
    // Weave Net 2 smoke test 225: subdomains.
    assert.deepEqual(await ask('a.sub.weave.local'), ['192.0.2.9']);
    assert.equal((await dig(lab, c1.netns, serverOf(h1), 'sub.weave.local')).status, 'NOERROR');
    // Hot swap: remove one replica from DNS while leaving it attached.
    await h1.weaveOk('dns-remove', c1.netns, '-h', 'web.weave.local');
    assert.deepEqual(await ask('web.weave.local'), ['10.40.0.2']);
  },
);

e2e(
  'manually added DNS records last until they are removed or their workload is deleted',
  TOOLS,
  async (lab) => {
    const { hosts, c1, c2 } = await start(lab);
    const [h1, h2] = hosts;
    const ask = (name: string) => digShort(lab, c2.netns, serverOf(h2), name);
    const waitForAddresses = (name: string, addresses: readonly string[]) =>
      waitFor(`${name} to resolve to ${addresses.join(' ')}`, REMOVAL_MS, async () => {
        return `${await ask(name)}` === `${addresses}`;
      });
    // Weave Net 2 smoke test 240: each form of dns-add and dns-remove.
    await h1.weaveOk('dns-add', '10.40.0.1', c1.netns, '-h', 'one.weave.local');
    await h1.weaveOk('dns-add', c1.netns, '-h', 'two.weave.local');
    await h1.weaveOk('dns-add', '192.0.2.1', '192.0.2.2', '-h', 'out.weave.local');
    await waitForAddresses('one.weave.local', ['10.40.0.1']);
    await waitForAddresses('two.weave.local', ['10.40.0.1']);
    await waitForAddresses('out.weave.local', ['192.0.2.1', '192.0.2.2']);
    await h1.weaveOk('dns-remove', '192.0.2.1', '-h', 'out.weave.local');
    await waitForAddresses('out.weave.local', ['192.0.2.2']);
    await h1.weaveOk('dns-remove', c1.netns);
    await waitForAddresses('one.weave.local', []);
    await waitForAddresses('two.weave.local', []);
    // `weave attach --name` registers names.
    const named = await Workload.attach(h1, 'c3', '10.40.1.3/16', [
      '--name',
      'three',
      '--name',
      'tri.weave.local',
    ]);
    await waitForAddresses('three.weave.local', [named.address]);
    assert.deepEqual(await ask('tri.weave.local'), [named.address]);
    // Weave Net 2 smoke test 260: the namespace is deleted without being detached.
    lab.removeNetns(named.netns);
    await waitForAddresses('three.weave.local', []);
    await h1.weaveOk('hide', '10.40.0.101/16');
    await waitForAddresses('h1.weave.local', []);
    const page = await h2.weaveOk('status', 'dns');
    assert.deepEqual(
      page.split('\n').map((line) => line.split(/\s+/).slice(0, 2).join(' ')),
      ['h2 10.40.0.102', 'out 192.0.2.2', ''],
    );
  },
);
