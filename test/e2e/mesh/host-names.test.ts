/**
 * Tests that a worker can neither take another host's name nor hide from commands under a new one.
 *
 *   db ── [host1, admin] ── switch ── [host2, worker]
 *                              ├───── [host3, a hostile worker]
 *                              └───── [a worker that joins with the hostname "db"]
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { encodeDnsNameEntries } from '../../../dns/name-replicator.ts';
import { parseAddressRecord } from '../../../dns/record-data.ts';
import { HOST_DNS_PSEUDO_CONTAINER_ID } from '../../../lib/core/containers.ts';
import { type PeerName, parsePeerName } from '../../../lib/core/peer-name.ts';
import {
  encodeSignedRecords,
  HOST_RECORD_TYPE,
  signRecord,
} from '../../../mesh/records/signed-record.ts';
import { encodeTopology } from '../../../mesh/topology/legacy-topology-codec.ts';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import { Attacker } from '../../support/lab/attacker.ts';
import type { Host } from '../../support/lab/host.ts';
import { demoteOtherAdmins, Member, startNamed } from '../../support/lab/named-hosts.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { holdFor, underLoad, waitFor } from '../../support/wait.ts';

const DEADLINE_MS = 15_000;
const FORGED_ADDRESS = '10.32.9.9';
const DECOY = '7a:00:00:00:00:99';
/** The time that new admins need to confirm their names. */
const CONFIRMATION_MS = 4_000;

const lookUp = async (host: Host, name: string): Promise<string> =>
  (await host.weave('dns-lookup', name)).stdout.trim();

const linksTo = (...peers: PeerName[]) =>
  new Map(
    peers.map((remotePeer) => [
      remotePeer,
      { remotePeer, remoteTcpAddr: '', outbound: true, established: true },
    ]),
  );

e2e("a host's name is the one in its certificate", [], async (lab, t) => {
  lab.hasDns = true;
  const { hosts } = switchedHosts(lab, 4, { underlay: '4' });
  const [h1, h2, h3, h4] = hosts as [Host, Host, Host, Host];
  await startNamed([h1, h2, h3], { password: PASSWORD });
  const db = await Member.attach(h1, ['db']);
  await holdFor(underLoad(CONFIRMATION_MS));
  await demoteOtherAdmins(h1, [h2, h3]);
  const address1 = Member.of(h1).ipv4;
  const address2 = Member.of(h2).ipv4;

  await t.test("commands refuse to register another host's name", async () => {
    for (const args of [
      ['dns-add', FORGED_ADDRESS, '-h', 'HOST1.weave.local'],
      ['attach', '--name', 'host1', lab.addNetns('namesake')],
    ]) {
      const { code, stderr } = await h3.weave(...args);
      assert.notEqual(code, 0);
      assert.match(stderr, /it is the name of a host/);
    }
  });

  await t.test("a joining host does not get a workload's name", async () => {
    const token = /weave-\S+/.exec(await h1.weaveOk('join-token'))?.[0] ?? '';
    const config = join(h4.folder, 'weave.yaml');
    writeFileSync(config, '');
    const joined = await h4.weave(
      ...['join', h1.address, token, '--name', h4.name, '--nickname', 'DB.example.org'],
      ...['--socket', h4.socketPath, '--docker-api=', '--no-dns', '--config', config],
      ...['--db-prefix', join(h4.folder, 'db'), '--log-file', join(h4.folder, 'log')],
      ...['--password-file', join(h4.folder, 'password')],
    );
    assert.equal(joined.code, 0, joined.stderr);
    await h4.weaveOk('stop');
    assert.match(joined.stderr, /is named db-0004, .* rename db-0004 db' on an admin/);
    assert.match(await h1.weaveOk('status', 'members'), /:04\(db-0004\)/);
    assert.equal(await lookUp(h2, 'db'), db.ipv4);
  });

  await t.test('only an admin can rename a host, and only to a free name', async () => {
    assert.match((await h2.weave('rename', 'host2', 'nas')).stderr, /host2 is a worker/);
    for (const name of ['host1', 'db', 'Not_Valid']) {
      assert.match((await h1.weave('rename', 'host2', name)).stderr, /cannot rename/);
    }
    await h1.weaveOk('rename', 'host2', 'nas');
    await waitFor('the new name', DEADLINE_MS, async () => (await lookUp(h3, 'nas')) === address2);
    assert.equal(await lookUp(h3, 'host2'), '');
    await waitFor('the event', DEADLINE_MS, async () =>
      /nas.*was renamed from host2/.test(await h1.weaveOk('events')),
    );
  });

  await h3.stopRouter();
  const attacker = new Attacker(h3);
  const identity = { ...attacker.identity, nickname: 'innocent' };
  const session = await attacker.present(h1, identity);
  assert.equal(await session.outcome(), 'admitted');
  const origin = identity.name;
  const decoy = parsePeerName(DECOY);
  const entry = { version: 1000n, shortId: null };
  session.gossip(
    'topology',
    encodeTopology([
      { ...entry, ...identity, connections: linksTo(parsePeerName(h1.name), decoy) },
      { ...entry, name: decoy, uid: 5n, nickname: 'host3', connections: linksTo(origin) },
    ]),
  );

  await t.test("a worker's records for another host's name are ignored", async () => {
    const common = { ...parseAddressRecord(FORGED_ADDRESS), origin, version: 0, tombstone: 0 };
    const content = encodeDnsNameEntries([
      ...['control', 'host1', 'db-0004'].map((name) => ({
        ...common,
        hostname: `${name}.weave.local.`,
        containerId: 'forged',
      })),
      { ...common, hostname: 'other.weave.local.', containerId: HOST_DNS_PSEUDO_CONTAINER_ID },
    ]);
    const recordType = HOST_RECORD_TYPE.names;
    const record = { origin, recordType, number: 0, version: Date.now(), content };
    const signature = signRecord(identity.hostKey, record);
    for (const payload of encodeSignedRecords([{ ...record, signature }])) {
      session.gossip('records', payload);
    }
    await waitFor('the records', DEADLINE_MS, async () => (await lookUp(h1, 'control')) !== '');
    assert.equal(await lookUp(h1, 'host1'), address1);
    assert.equal(await lookUp(h1, 'db-0004'), '', 'the name of an offline host');
    const listed = (await h1.report()).WeaveNet?.hosts?.map(({ address }) => address);
    assert.deepEqual(listed, [address1, address2], 'the hosts for /etc/hosts');
  });

  await t.test('weave remove selects the member, not a peer that it has invented', async () => {
    await waitFor('the decoy', DEADLINE_MS, async () =>
      (await h1.weaveOk('status', 'peers')).includes(DECOY),
    );
    const peers = await h1.weaveOk('status', 'peers');
    await h1.weaveOk('remove', '--yes', 'host3');
    const removed = (await h1.report()).WeaveNet?.members?.removed.map(({ peer }) => peer);
    assert.deepEqual(removed, [h3.name]);
    assert.doesNotMatch(peers, /innocent|:99\(host3\)/);
  });
});
