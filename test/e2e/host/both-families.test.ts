/**
 * Tests ping, DNS and HTTP between dual-stack workloads over IPv4 and IPv6.
 *
 *   web ── [h1] ─┐
 *   app ── [h2] ─┴── switch
 *
 * @tools dig
 */
import assert from 'node:assert/strict';
import { e2e, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { secondsUnderLoad, waitFor } from '../../support/wait.ts';

const RANGE = ['--ipalloc-range', '10.32.0.0/12', '--resolv-conf='];
const ARGS = [...RANGE, '--ipalloc-range6', 'fd00:1:2::/96'];
const SOON_MS = 5_000;
const LISTEN = (host: string): string[] => [
  process.execPath,
  '-e',
  `require('http').createServer((_, answer) => answer.end('hello')).listen(8080, '${host}')`,
];
const ASK = (family: number): string[] => [
  process.execPath,
  '-e',
  `require('http').get({ host: 'web.weave.local', port: 8080, family: ${family}, timeout: 1000 },
    (answer) => answer.pipe(process.stdout))`,
];
const deriveIpv6 = (address: string): string => {
  const [a = 0, b = 0, c = 0, d = 0] = address.split('.').map(Number);
  return `fd00:1:2::${(a * 256 + b).toString(16)}:${(c * 256 + d).toString(16)}`;
};

/** Starts two hosts that act as gateway and DNS server for their workloads. */
async function start(lab: Lab): Promise<[Host, Host]> {
  const { hosts } = switchedHosts(lab, 2);
  for (const host of hosts) host.givesGateway = true;
  await startMesh(hosts, { args: ARGS });
  return hosts as [Host, Host];
}

async function resolves(workload: Workload, ...words: string[]): Promise<string> {
  const time = `+time=${secondsUnderLoad(2)}`;
  const { stdout } = await workload.exec(['dig', '+short', time, '+tries=1', ...words]);
  return stdout.trim();
}

e2e(
  'dual-stack workloads on two hosts can use ping, DNS and HTTP over both IPv4 and IPv6',
  ['dig', 'getent'],
  async (lab) => {
    const [h1, h2] = await start(lab);
    const web = await Workload.join(h1, 'web', '--name', 'web');
    const app = await Workload.join(h2, 'app', '--name', 'app');
    const v4 = web.address;
    const v6 = deriveIpv6(web.address);
    for (const address of [v4, v6]) {
      assert.equal((await app.ping(address)).received, 3, address);
      // Workloads without a configured DNS server use the one on their host.
      await waitFor(`the PTR record for ${address}`, SOON_MS, async () => {
        return (await resolves(app, '-x', address)) === 'web.weave.local.';
      });
    }
    assert.equal(await resolves(app, 'web.weave.local'), v4);
    // getent asks for AAAA first, so it only finds the IPv4 address if the derived one is hidden.
    const found = await app.exec(['getent', 'hosts', 'web.weave.local']);
    assert.equal(found.stdout.split(' ')[0], v4);
    await h2.weaveOk('dns-add', v6, '-h', 'web.weave.local');
    assert.equal(await resolves(app, 'web.weave.local', 'AAAA'), v6);
    lab.start(web.netns, LISTEN('::'), { label: 'http' });
    for (const family of [4, 6]) {
      await waitFor(`the server over IPv${family}`, SOON_MS, async () => {
        return (await app.exec(ASK(family))).stdout === 'hello';
      });
    }
    assert.match(await h1.weaveOk('ps', web.netns), new RegExp(` ${v4}/12 ${v6}/108\n$`));
    await h2.weaveOk('dns-remove', v6, '-h', 'web.weave.local');
    assert.equal(await h1.weaveOk('detach', web.netns), `${v4}\n`);
    assert.equal(await resolves(app, 'web.weave.local', 'AAAA'), '');
    await h2.weaveOk('dns-remove', app.address, app.netns, '-h', 'app.weave.local');
    assert.equal(await resolves(app, 'app.weave.local', 'ANY'), '');
  },
);

e2e(
  'an IPv6-only workload can use DNS, and keeps its address across a router restart',
  ['dig'],
  async (lab) => {
    const [h1, h2] = await start(lab);
    const web = await Workload.join(h1, 'web', 'net:fd00:1:2::a20:0/108', '--name', 'web');
    const app = await Workload.join(h2, 'app', '--name', 'app');
    assert.match(web.address, /^fd00:1:2::a2\d:/);
    assert.equal((await web.exec(['ip', '-4', 'addr', 'show', 'dev', 'ethwe'])).stdout, '');
    assert.equal((await app.ping(web.address)).received, 3);
    await waitFor('the name of the other workload', SOON_MS, async () => {
      return (await resolves(web, 'app.weave.local', 'AAAA')) === deriveIpv6(app.address);
    });
    await waitFor('the name of the IPv6-only workload', SOON_MS, async () => {
      return (await resolves(app, 'web.weave.local', 'AAAA')) === web.address;
    });
    assert.equal(await resolves(app, 'web.weave.local'), '');
    await h1.stopRouter();
    await h1.startRouter({ args: ARGS, peers: [h2.address] });
    const again = ['attach', 'net:fd00:1:2::a20:0/108', web.netns];
    assert.equal(await h1.weaveOk(...again), `${web.address}\n`);
    // The workload also owns the IPv4 address from which its IPv6 address is derived.
    const ipv4 = await h1.weaveOk('attach', web.netns);
    assert.equal(deriveIpv6(ipv4.trim()), web.address);
    assert.equal(await h1.weaveOk('detach', web.cidr, web.netns), ipv4);
  },
);

e2e('weave status warns about a host with a different IPv6 prefix', [], async (lab) => {
  const { hosts } = switchedHosts(lab, 2);
  const [h1, h2] = hosts as [Host, Host];
  await h1.startRouter({ args: ARGS });
  await h2.startRouter({ args: [...RANGE, '--ipalloc-range6', 'fd00:3::/96', h1.address] });
  await waitFor('a warning', SOON_MS, async () => {
    const status = await h1.weaveOk('status');
    return /fd00:1:2::\/96, but host2 has fd00:3::\/96, so .* --ipalloc-range6/.test(status);
  });
});

e2e('weave connect accepts an overlay address, but the router never dials it', [], async (lab) => {
  const [h1, h2] = await start(lab);
  await h1.weaveOk('expose');
  const address = (await h2.weaveOk('expose')).trim();
  await h1.weaveOk('connect', address, `[${deriveIpv6(address)}]:6783`);
  await waitFor('both attempts to be refused', SOON_MS, async () => {
    const connections = await h1.weaveOk('status', 'connections');
    return connections.match(/is routed to the overlay/g)?.length === 2;
  });
});

e2e('a workload can use the lowest address of its subnet', [], async (lab) => {
  const [h1, h2] = await start(lab);
  const other = await Workload.join(h1, 'other');
  const lowest = await Workload.join(h2, 'lowest', '10.32.0.0/12');
  assert.equal(lowest.address, '10.32.0.0');
  assert.equal((await other.ping(lowest.address)).received, 3);
});
