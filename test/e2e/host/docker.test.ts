/**
 * Tests the lifecycle of container addresses and DNS names with a real Docker daemon.
 *
 *   c1, c2, … (--net=none) ── [h1] router ── dockerd's socket
 *
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { e2e } from '../../support/e2e.ts';
import { DockerHost } from '../../support/lab/docker.ts';
import type { Host } from '../../support/lab/host.ts';
import { getAddressOwners } from '../../support/lab/ipam.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { run } from '../../support/shell.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const RANGE = ['--ipalloc-range', '10.36.0.0/16', '--resolv-conf='];
/** A stopped container's address is released after 30 s. */
const RELEASE_DEADLINE_MS = 45_000;
const SOON_MS = 10_000;

interface Rig {
  readonly host: Host;
  readonly docker: DockerHost;
  readonly args: readonly string[];
}

function dockerTest(name: string, args: readonly string[], body: (rig: Rig) => Promise<void>) {
  e2e(name, ['nsenter', 'tar'], async (lab: Lab, t: TestContext) => {
    const [host] = switchedHosts(lab, 1).hosts as [Host];
    await DockerHost.with(t, host, async (docker) => {
      const all = [...RANGE, '--docker-api', `unix://${docker.socket}`, ...args];
      await host.startRouter({ args: all });
      await body({ host, docker, args: all });
    });
  });
}

/**
 * Returns each allocated address as "OWNER ADDRESS", with the owner's ID shortened to 12
 * characters.
 */
async function allocations(host: Host): Promise<string[]> {
  return [...(await getAddressOwners(host))].map(([address, who]) => {
    return `${who.split(' ')[1]?.slice(0, 12)} ${address}`;
  });
}

/** Returns a counter that increases each time the router subscribes to Docker events. */
const subscriptionCount = (host: Host): number =>
  readFileSync(host.router?.logPath ?? '', 'utf8').split('watching container engine events').length;

const lookup = async (host: Host, name: string): Promise<string> =>
  (await host.weave('dns-lookup', name)).stdout.trim();

dockerTest(
  'weave attach gives a container an address and a DNS name that other containers can resolve',
  [],
  async (rig) => {
    const { host, docker } = rig;
    const exposed = (await host.weaveOk('expose')).trim();
    const dnsArgs = (await host.weaveOk('dns-args')).trim().split(' ');
    assert.ok(dnsArgs.includes(`--dns=${exposed}`), `${dnsArgs}`);
    const byName = await docker.run('c1', ...dnsArgs);
    const byHostname = await docker.run('c2', '--hostname', 'web', ...dnsArgs);
    // Identify containers by name and by ID prefix.
    assert.equal(await host.weaveOk('attach', 'c1'), '10.36.0.2\n');
    assert.equal(await host.weaveOk('attach', byHostname.slice(0, 12)), '10.36.0.3\n');
    assert.equal(await host.weaveOk('attach', byName), '10.36.0.2\n', 'the same container');
    assert.equal(await lookup(host, 'c1'), '10.36.0.2');
    assert.equal(await lookup(host, 'web'), '10.36.0.3');
    assert.equal(await lookup(host, 'c2'), '');
    const first = byName.slice(0, 12);
    const second = byHostname.slice(0, 12);
    const line = (id: string, address: string) =>
      `${id} [0-9a-f:]{17} ${address}/16 fd[0-9a-f:]+/112\n`;
    const lines = [
      line('weave:expose', exposed),
      line(first, '10.36.0.2'),
      line(second, '10.36.0.3'),
    ];
    assert.match(await host.weaveOk('ps', '--legacy'), new RegExp(`^${lines.join('')}$`));
    const sidecar = await docker.run('sidecar', '--net=container:c2');
    for (const word of ['c2', byHostname, second.slice(0, 6), 'sidecar', sidecar]) {
      const expected = line(word.slice(0, 12), '10.36.0.3');
      assert.match(await host.weaveOk('ps', word), new RegExp(`^${expected}$`), word);
    }
    await host.weaveOk('dns-add', 'c2', '-h', 'more.weave.local');
    assert.equal(await lookup(host, 'more'), '10.36.0.3');
    assert.match(await docker.exec('c2', 'nslookup', 'c1.weave.local'), /Address.*10\.36\.0\.2\n/);
    // The short name resolves through the search domain from `weave dns-args`.
    assert.match(await docker.exec('c1', 'ping', '-c', '1', '-w', '5', 'web'), / 0% packet loss/);
    const reverse = await docker.exec('c1', 'nslookup', '10.36.0.3');
    assert.match(reverse, /name = (web|more)\.weave\.local/);
  },
);

dockerTest(
  "weave attach --rewrite-hosts adds the overlay address to the container's /etc/hosts",
  [],
  async ({ host, docker }) => {
    host.commandEnv['DOCKER_HOST'] = `unix://${docker.socket}`;
    await docker.run('c1', '--hostname', 'web');
    const names = (): Promise<string> => docker.exec('c1', 'cat', '/etc/hosts');
    const before = await names();
    const address = (
      await host.weaveOk('attach', '--rewrite-hosts', '--add-host=db:10.36.0.99', 'c1')
    ).trim();
    assert.match(await names(), new RegExp(`^${address}\tweb$[^]*^10\\.36\\.0\\.99\tdb$`, 'm'));
    assert.match(await docker.exec('c1', 'ping', '-c', '1', 'web'), new RegExp(`\\(${address}\\)`));
    const written = await names();
    // Docker regenerates /etc/hosts on restart, and the router adds its entries again.
    await docker.ok('restart', '-t', '0', 'c1');
    await waitFor(
      'the /etc/hosts entries to be restored',
      SOON_MS,
      async () => (await names()) === written,
    );
    await host.weaveOk('detach', 'c1');
    assert.equal(
      await names(),
      `${before}# written by weave attach: begin\n10.36.0.99\tdb\n# written by weave attach: end\n`,
    );
    // --rewrite-hosts refuses to modify a user-supplied /etc/hosts.
    const own = join(host.folder, 'hosts');
    writeFileSync(own, 'own\n');
    await docker.run('c2', '-v', `${own}:/etc/hosts`);
    const refused = await host.weave('attach', '--rewrite-hosts', 'c2');
    assert.match(refused.stderr, /^c2 mounts a custom file as \/etc\/hosts/);
  },
);

dockerTest(
  'killed and removed containers have their addresses released and their DNS names removed',
  [],
  async (rig) => {
    const { host, docker } = rig;
    const ids = [await docker.run('c1'), await docker.run('c2'), await docker.run('c3')];
    const [killed, removed, stays] = ids.map((id) => id.slice(0, 12)) as [string, string, string];
    for (const name of ['c1', 'c2', 'c3']) await host.weaveOk('attach', name);
    assert.deepEqual(await allocations(host), [
      `${killed} 10.36.0.1`,
      `${removed} 10.36.0.2`,
      `${stays} 10.36.0.3`,
    ]);
    await docker.ok('kill', 'c1');
    await docker.ok('rm', '-f', 'c2');
    const killedMs = performance.now();
    for (const name of ['c1', 'c2']) {
      await waitFor(
        `removal of the DNS record for ${name}`,
        SOON_MS,
        async () => (await lookup(host, name)) === '',
      );
    }
    await waitFor(
      'release of the first address',
      SOON_MS,
      async () => (await allocations(host)).length === 2,
    );
    assert.deepEqual(await allocations(host), [`${killed} 10.36.0.1`, `${stays} 10.36.0.3`]);
    await waitFor('release of the second address', RELEASE_DEADLINE_MS, async () => {
      return (await allocations(host)).length === 1;
    });
    const tookMs = performance.now() - killedMs;
    assert.ok(tookMs > 25_000, `a killed container's address was released after only ${tookMs} ms`);
    assert.deepEqual(await allocations(host), [`${stays} 10.36.0.3`]);
    assert.equal(await lookup(host, 'c3'), '10.36.0.3');
    // A new container can reuse the name, which then resolves to its new address.
    await docker.run('c2');
    const address = (await host.weaveOk('attach', 'c2')).trim();
    assert.notEqual(address, '10.36.0.3');
    assert.equal(await lookup(host, 'c2'), address);
  },
);

dockerTest(
  'an attached container keeps its address when it, the router or the Docker daemon restarts',
  [],
  async (rig) => {
    const { host, docker, args } = rig;
    await docker.run('c1');
    await docker.run('c2');
    for (const name of ['c1', 'c2']) await host.weaveOk('attach', name);
    const before = await allocations(host);
    let pid = await docker.pidOf('c1');
    // Use nsenter instead of `docker exec`, because the daemon may be stopped.
    const works = async (): Promise<boolean> => {
      const inside = ['nsenter', '-t', pid, '-n'];
      return (await run([...inside, 'ping', '-c', '1', '-W', '2', '10.36.0.2'])).code === 0;
    };
    await waitFor('reply', SOON_MS, works);

    await host.stopRouter('SIGKILL');
    await host.startRouter({ args });
    assert.deepEqual(await allocations(host), before, 'after a router restart');
    await waitFor(
      'the DNS record',
      SOON_MS,
      async () => (await lookup(host, 'c1')) === '10.36.0.1',
    );
    assert.equal(await lookup(host, 'c2'), '10.36.0.2');
    assert.ok(await works());

    const followed = subscriptionCount(host);
    await docker.stop();
    assert.ok(await works());
    assert.deepEqual(await allocations(host), before, 'while dockerd is down');
    assert.equal(await lookup(host, 'c1'), '10.36.0.1');
    await docker.start();
    await waitFor(
      'a new Docker event subscription',
      30_000,
      () => subscriptionCount(host) > followed,
    );
    assert.deepEqual(await allocations(host), before, 'after a dockerd restart');
    assert.equal(await lookup(host, 'c2'), '10.36.0.2');

    // A restarted container has a new namespace, which the router attaches with the same address
    // and name.
    await docker.ok('restart', '-t', '0', 'c1');
    pid = await docker.pidOf('c1');
    await waitFor('reply', SOON_MS, works);
    assert.deepEqual(await allocations(host), before, 'after a container restart');
    await waitFor(
      'the DNS record',
      SOON_MS,
      async () => (await lookup(host, 'c1')) === '10.36.0.1',
    );

    // The container is also reattached if it restarted while the router was down.
    await host.stopRouter();
    await docker.ok('restart', '-t', '0', 'c1');
    await host.startRouter({ args });
    pid = await docker.pidOf('c1');
    await waitFor('a reply from a container started while the router was down', SOON_MS, works);
    assert.deepEqual(
      await allocations(host),
      before,
      'after restarting the router and the container',
    );
    await holdFor(35_000);
    assert.deepEqual(await allocations(host), before, 'half a minute later');
  },
);
