/**
 * Tests that an attached network namespace can immediately resolve names and reach external
 * networks, even behind a default-deny firewall.
 *
 *   web ── [h1] ── switch ── [h2] ── client          the switch's 198.51.100.250 is the external address
 */
import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { WEAVE } from '../../support/bundles.ts';
import { e2e, waitFullMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

const EXTERNAL_ADDRESS = '198.51.100.250';
const RANGE = ['--ipalloc-range', '10.36.0.0/24'];
const AS_NOBODY = ['setpriv', '--reuid=65534', '--regid=65534', '--clear-groups'];

const DROP_ALL = `table inet strict {
  chain input {
    type filter hook input priority 0; policy drop;
    ct state established,related accept
    iifname "lo" accept
    iifname "eth0" accept
  }
  chain forward {
    type filter hook forward priority 0; policy drop;
  }
}`;

e2e(
  'weave attach configures DNS and a default route, unless --no-gateway is given',
  ['getent'],
  async (lab) => {
    const { hosts, switchNetns } = switchedHosts(lab, 2);
    const [h1, h2] = hosts as [Host, Host];
    lab.ip(switchNetns, [`addr add ${EXTERNAL_ADDRESS}/24 dev br0`]);
    for (const host of hosts) {
      host.givesGateway = true;
      lab.sysctl(host.netns, 'net/ipv4/ip_forward', '1');
      lab.nft(host.netns, DROP_ALL);
    }
    await h1.startRouter({ args: RANGE });
    await h2.startRouter({ args: RANGE, peers: [h1.address] });
    await waitFullMesh(hosts);
    const web = lab.addNetns('web');
    const client = lab.addNetns('client');
    const address = (await h1.weaveOk('attach', '--name', 'web', web)).trim();
    // resolv.conf must be readable by other users, regardless of root's umask.
    const attach = ['sh', '-c', 'umask 077; exec "$@"', 'sh', process.execPath, WEAVE, 'attach'];
    const env = { WEAVE_SOCKET: h2.socketPath };
    assert.equal((await lab.exec(h2.netns, [...attach, client], { env })).code, 0);
    const settings = `/etc/netns/${client}/resolv.conf`;
    assert.match(
      readFileSync(settings, 'utf8'),
      /^nameserver 10\.36\.0\.\d+\nsearch weave\.local$/m,
    );
    await waitFor('address of the other host by name', 5_000, async () =>
      (await lab.exec(client, [...AS_NOBODY, 'getent', 'ahostsv4', 'web'])).stdout.startsWith(
        address,
      ),
    );
    const ping = await lab.exec(client, ['ping', '-c', '1', '-W', '5', EXTERNAL_ADDRESS]);
    assert.equal(ping.code, 0, ping.stdout);
    // The host's existing address is outside this workload's /28, so the gateway needs a second
    // address.
    const narrow = lab.addNetns('narrow');
    await h2.weaveOk('attach', '10.36.0.200/28', narrow);
    const routes = (await lab.exec(narrow, ['ip', 'route'])).stdout;
    assert.match(routes, /^default via 10\.36\.0\.(19\d|20\d) /m);

    await h2.weaveOk('detach', client);
    assert.equal(existsSync(settings), false);
    await h2.weaveOk('attach', '--no-gateway', client);
    assert.equal(existsSync(settings), false);
    assert.doesNotMatch((await lab.exec(client, ['ip', 'route'])).stdout, /default/);
  },
);

e2e('a workload that gets a new port under the old name gets a default route', [], async (lab) => {
  const [host] = switchedHosts(lab, 1).hosts as [Host];
  host.givesGateway = true;
  await host.startRouter({ args: RANGE });
  const web = lab.addNetns('web');
  // A recreated namespace often has the old inode number, from which the port's name is derived.
  // Deleting only the interface has the same effect, and does not depend on the kernel's timing.
  for (let round = 1; round <= 4; round++) {
    await host.weaveOk('attach', web);
    assert.match((await lab.exec(web, ['ip', 'route'])).stdout, /^default via /m, `round ${round}`);
    lab.ip(web, ['link del ethwe']);
  }
});

e2e('a recreated namespace inherits neither the names nor the gateway', [], async (lab) => {
  const [host] = switchedHosts(lab, 1).hosts as [Host];
  host.givesGateway = true;
  await host.startRouter({ args: RANGE });
  const web = lab.addNetns('web');
  for (let round = 1; round <= 3; round++) {
    await host.weaveOk('attach', '--name', 'former', web);
    lab.ip(web, ['link del ethwe']);
    await host.weaveOk('attach', '--no-gateway', '--name', 'current', web);
    const names = await host.weaveOk('status', 'dns');
    assert.match(names, /^current /m);
    assert.doesNotMatch(names, /^former /m);
    // Attaching another workload makes the router reconcile all of them.
    await host.weaveOk('attach', lab.addNetns(`other${round}`));
    assert.doesNotMatch((await lab.exec(web, ['ip', 'route'])).stdout, /default/);
    await host.weaveOk('detach', web);
  }
});

const hasResolvConf = (netns: string): boolean => existsSync(`/etc/netns/${netns}/resolv.conf`);

e2e('the resolv.conf of a deleted namespace is removed', [], async (lab) => {
  const [host] = switchedHosts(lab, 1).hosts as [Host];
  lab.hasDns = true;
  host.givesGateway = true;
  await host.startRouter({ args: RANGE });
  const attach = async (name: string): Promise<string> => {
    const netns = lab.addNetns(name);
    await host.weaveOk('attach', netns);
    assert.ok(hasResolvConf(netns));
    return netns;
  };
  const waitForRemoval = (netns: string) =>
    waitFor(`the removal of the file of ${netns}`, 15_000, () => !hasResolvConf(netns));
  const deleted = await attach('deleted');
  lab.removeNetns(deleted);
  // This reconciles the workloads, usually before the router has noticed the deletion.
  const kept = await attach('kept');
  await waitForRemoval(deleted);

  const replaced = await attach('replaced');
  lab.ip(replaced, ['link del ethwe']);
  await host.weaveOk('attach', '--no-gateway', replaced);
  await waitForRemoval(replaced);

  const unnoticed = await attach('unnoticed');
  await host.stopRouter();
  lab.removeNetns(unnoticed);
  await host.startRouter({ args: RANGE });
  await waitForRemoval(unnoticed);
  assert.ok(hasResolvConf(kept));
});
