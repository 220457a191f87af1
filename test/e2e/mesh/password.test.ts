/**
 * Tests passwords, join tokens, and trusted subnets that skip encryption.
 *
 *   [h1] 198.51.100.1 ── switch ── 198.51.100.2 [h2]
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { attachWorkloadPerHost, e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { NEAR_SUBNETS } from '../../support/lab/underlay.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';

const REFUSED_DEADLINE_MS = 20_000;

/** Returns the lines of `weave status connections` that mention the other host. */
async function linesAbout(host: Host, other: Host): Promise<string[]> {
  const page = await host.weaveOk('status', 'connections');
  return page.split('\n').filter((line) => line.includes(other.address));
}

async function showsReason(host: Host, other: Host, arrow: string, reason: RegExp): Promise<void> {
  await waitFor(`${reason} in the status of ${host.label}`, REFUSED_DEADLINE_MS, async () => {
    const lines = await linesAbout(host, other);
    if (lines.some((line) => line.startsWith(arrow) && reason.test(line))) return true;
    throw new Error(`it shows: ${lines.join(' / ')}`);
  });
}

e2e(
  'a connection with the wrong password is refused, and both hosts show the reason',
  [],
  async (lab) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    await h1.startRouter({ password: PASSWORD });
    await h2.startRouter({ password: 'something else', peers: [h1.address] });
    const reason = /Unable to decrypt TCP msg/;
    await showsReason(h2, h1, '->', reason);
    await showsReason(h1, h2, '<-', reason);
    assert.match(
      await h2.weaveOk('status'),
      /Connections: \d+ \(.*\b(failed|retrying|connecting)\b/,
    );
    for (const host of [h1, h2]) {
      const established = (await host.connections()).filter((c) => c.State === 'established');
      assert.deepEqual(established, [], SAFETY_VIOLATION);
    }
    // Correcting the password on one host is enough to connect.
    await h2.stopRouter();
    await h2.startRouter({ password: PASSWORD, peers: [h1.address] });
    await h1.waitEstablished(h2);
  },
);

e2e(
  'a connection is refused if only one host has a password, and both hosts show the reason',
  [],
  async (lab) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    await h1.startRouter({ password: PASSWORD });
    await h2.startRouter({ peers: [h1.address] });
    await showsReason(h2, h1, '->', /password/);
    await showsReason(h1, h2, '<-', /password/);
  },
);

e2e("a connection is unencrypted only if both hosts trust each other's subnet", [], async (lab) => {
  const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  const [h1, h2, h3] = hosts;
  const trusting = { password: PASSWORD, args: ['--trusted-subnets', NEAR_SUBNETS] };
  await h1.startRouter(trusting);
  await h2.startRouter({ ...trusting, peers: [h1.address] });
  await h3.startRouter({ password: PASSWORD, peers: [h1.address, h2.address] });
  const open = await h1.waitEstablished(h2);
  const closed = await h1.waitEstablished(h3);
  assert.match(open.Info, /^unencrypted/);
  assert.match(closed.Info, /^encrypted/, SAFETY_VIOLATION);
  assert.match(await h1.weaveOk('status'), /TrustedSubnets: 198\.51\.100\.0\/24, 2001:db8:1::\/64/);
  const [w1, w2, w3] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload, Workload];
  for (const other of [w2, w3]) {
    await waitFor('reply', 5_000, () => w1.reaches(other.address));
  }
});

e2e('traffic is unencrypted when no password is set', [], async (lab) => {
  const { hosts } = switchedHosts(lab, 2);
  await startMesh(hosts);
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  await waitFor('reply', 5_000, () => w1.reaches(w2.address));
  const connection = (await w1.host.connections())[0];
  assert.equal(connection?.Attrs?.encrypted, undefined);
  assert.match(await w1.host.weaveOk('status'), /Encryption: disabled/);
});

e2e('a join token admits one host to the network and cannot be reused', [], async (lab) => {
  const [h1, h2, h3] = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  await h1.startRouter({ password: PASSWORD, args: ['--ipalloc-range', '10.50.0.0/16'] });
  const line = await h1.weaveOk('join-token');
  const [, token = '', peer] =
    /^echo (\S+) \| (?:weave|npm start --) join (\S+)\n$/.exec(line) ?? [];
  // A dual-stack host prints its IPv4 address first, which more hosts can reach.
  assert.equal(peer, h1.addresses.toReversed().join(','));
  const joinFrom = (host: Host) =>
    host.weave(
      ...['join', h1.address, token, '--name', host.name, '--socket', host.socketPath],
      '--docker-api=',
      ...['--db-prefix', `${host.folder}/db`, '--log-file', `${host.folder}/log`],
      ...['--password-file', `${host.folder}/password`],
    );
  const joined = await joinFrom(h2);
  assert.equal(joined.code, 0, joined.stderr);
  const connection = await h1.waitEstablished(h2);
  assert.match(connection.Info, /^encrypted/);
  assert.match(await h2.weaveOk('status'), /Range: 10\.50\.0\.0\/16/);
  // The token is single-use. The refused host must not be listed as a failed connection.
  const refused = await joinFrom(h3);
  assert.match(
    refused.stderr,
    new RegExp(`${h1.address}\\]?:6783 refused to let this host join: .*already been used`),
  );
  assert.ok(!(await h1.weaveOk('status', 'connections')).includes(h3.address));
  await h2.weaveOk('stop');
});
