/**
 * Follows "If your server died" in docs/recovery.md, with a new server at another address.
 *
 *   client ──┬── cloud ── host1, the server that dies
 *   host3 ───┴── carrier-grade NAT ── host2, the home and admin
 */
import assert from 'node:assert/strict';
import { createServer } from 'node:net';
import { withNetns } from '../../../lib/sys/netns.ts';
import { e2e } from '../../support/e2e.ts';
import { waitNoProblems } from '../../support/lab/compose-hosts.ts';
import { Internet } from '../../support/lab/sites.ts';
import { WholeHost } from '../../support/lab/whole-host.ts';
import { NamespaceSockets } from '../../support/traffic/station.ts';
import { waitFor } from '../../support/wait.ts';

const SOON_MS = 40_000;
const OLD_ADDRESS = '198.51.100.1';

e2e("a new server takes over a dead one's grants, routes and published port", [], async (lab) => {
  const internet = new Internet(lab);
  const cloud = internet.addSite('cloud', { openPorts: [22, 25] });
  const site = internet.addSite('cgnat');
  const spare = internet.addPublicHost();
  const visitor = new NamespaceSockets(lab, internet.addPublicHost().netns);
  lab.ip(spare.netns, [`route add default via ${internet.address}`]);
  const boots = [cloud.host, site.host, spare].map((host) => WholeHost.boot(host, {}));
  const [server, home, heir] = (await Promise.all(boots)) as [WholeHost, WholeHost, WholeHost];
  const join = (host: WholeHost, address: string, invitation: string) =>
    Promise.all([
      host.ok(/echo \S+ \| weave join \S+/.exec(invitation)?.[0] ?? assert.fail(invitation)),
      waitFor('the listener', SOON_MS, () => host.ok('ss -ltn | grep :6783')).then(() =>
        home.ok(`weave connect ${address}`),
      ),
    ]);
  await home.ok('weave launch');
  await join(server, OLD_ADDRESS, await home.ok('weave join-token --grant web'));
  new NamespaceSockets(lab, site.host.netns, [25, 2222]);
  const ssh = createServer((socket) => socket.on('error', () => {}).end()).unref();
  withNetns(`/run/netns/${spare.netns}`, () => ssh.listen(22));
  await home.ok('weave grant host1 db && weave publish host1:25 host2:25');
  await home.ok('weave publish host1:22 host2:2222');
  await server.ok('ip link add lan up type bridge && ip address add 172.20.0.1/24 dev lan');
  await server.ok('weave route add 172.20.0.0/24');
  await home.ok('weave route approve 172.20.0.0/24 host1');

  await server.ok('weave stop');
  await server.cutPower();
  await home.ok('weave stop && weave launch');
  const invitation = await home.ok('weave join-token --replace host1 2>&1');
  assert.deepEqual(invitation.match(/(?<=^ {2})\S.*/gm), [
    'grant db for host1',
    'grant web for host1',
    'publication host1:22/tcp to host2:2222',
    'publication host1:25/tcp to host2:25',
    'route 172.20.0.0/24 via host1',
  ]);
  assert.ok(!invitation.includes(OLD_ADDRESS), invitation);
  await join(heir, spare.address, invitation);

  await waitFor('the published port', SOON_MS, () => visitor.reaches(spare.address, 25));
  // The new server's own SSH keeps its clients, and the port stays its own across a restart.
  const isForwarded = async () => /dport 22 /.test(await heir.ok('nft list ruleset'));
  const fault = /host1:22\/tcp is not forwarded, .*'(weave publish --remove \S+)'/;
  const [, remedy = ''] = fault.exec(await heir.ok('weave status || true')) ?? assert.fail();
  assert.ok(await visitor.reaches(spare.address, 22));
  assert.equal(await isForwarded(), false);
  ssh.close();
  await heir.ok('weave stop && weave launch');
  await waitFor('the fault', SOON_MS, async () =>
    fault.test(await heir.ok('weave status || true')),
  );
  assert.equal(await isForwarded(), false);
  await waitFor('the connection', SOON_MS, () => visitor.reaches(spare.address, 25));
  await home.ok(`${remedy} && weave publish host1:22 host2:2222`);
  assert.equal(await isForwarded(), true);
  assert.ok(await visitor.reaches(spare.address, 22));
  assert.match(await heir.ok('weave status members'), /\(host1\).*may run db web/);
  await heir.ok('ip link add lan up type bridge && ip address add 172.20.0.1/24 dev lan');
  await heir.ok('weave route add 172.20.0.0/24');
  await waitFor('the route', SOON_MS, () => home.ok('ping -c1 -W1 172.20.0.1'));
  await waitNoProblems([home, heir]);
  await home.ok('weave stop && weave launch');
  const shown = await home.ok('weave join-token; weave status targets; weave status connections');
  assert.ok(shown.includes(spare.address) && !shown.includes(OLD_ADDRESS), shown);
});
