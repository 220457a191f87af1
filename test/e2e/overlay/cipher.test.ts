/**
 * Tests negotiation of the data cipher, and restricting it with --cipher.
 *
 *   [h1] 198.51.100.1 ── switch ── 198.51.100.2 [h2]
 *
 * @tools aegis
 */
import assert from 'node:assert/strict';
import { loadAegisBackend } from '../../../lib/sys/crypto/aegis.ts';
import { hasAesGcmInstructions } from '../../../lib/sys/crypto/cpu-features.ts';
import { attachWorkloadPerHost, e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { sealedMtu } from '../../support/lab/underlay.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { waitFor } from '../../support/wait.ts';

/** Waits for traffic and path MTU discovery, then returns the cipher that each host reports. */
async function negotiatedCiphers(hosts: readonly [Host, Host]): Promise<(string | undefined)[]> {
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  await waitFor('reply', 5_000, () => w1.reaches(w2.address));
  const ciphers: (string | undefined)[] = [];
  for (const host of hosts) {
    const { Attrs, Info } = await waitFor('path MTU', 5_000, async () =>
      (await host.connections()).find(({ Attrs }) => Attrs?.['mtu'] !== undefined),
    );
    assert.match(Info, /^encrypted +sleeve/);
    assert.equal(Attrs?.['encrypted'], true);
    ciphers.push(Attrs?.['cipher'] as string | undefined);
  }
  return ciphers;
}

const BEST_WITH_AES = loadAegisBackend() === null ? 'aes-256-gcm' : 'aegis-256';
/** The cipher that two routers negotiate when both accept every cipher. */
const BEST = hasAesGcmInstructions() ? BEST_WITH_AES : 'chacha20-poly1305';

e2e('two v3 routers negotiate the fastest cipher by default', [], async (lab) => {
  const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
  await startMesh(hosts, { password: PASSWORD });
  assert.deepEqual(await negotiatedCiphers(hosts), [BEST, BEST]);
  const shown = await hosts[0].weaveOk('status', 'connections');
  assert.match(shown, new RegExp(` cipher=${BEST} encrypted=`));
  const [connection] = await hosts[1].connections();
  assert.equal(connection?.Attrs?.['mtu'], sealedMtu(1500));
});

e2e('NaCl is used if one peer accepts only NaCl', [], async (lab) => {
  const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
  await hosts[0].startRouter({ password: PASSWORD });
  await hosts[1].startRouter({
    password: PASSWORD,
    peers: [hosts[0].address],
    args: ['--cipher', 'nacl'],
  });
  for (const [index, host] of hosts.entries()) {
    await host.waitEstablished(hosts[1 - index] as Host);
  }
  assert.deepEqual(await negotiatedCiphers(hosts), [undefined, undefined]);
});

e2e(
  'a connection with no common cipher is refused, and both hosts show the reason',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await h1.startRouter({ password: PASSWORD, args: ['--cipher=aes-256-gcm'] });
    await h2.startRouter({ password: PASSWORD, args: ['--cipher=nacl'], peers: [h1.address] });
    for (const [host, other, arrow, lists] of [
      [h1, h2, '<-', '(theirs: nacl; ours: aes-256-gcm)'],
      [h2, h1, '->', '(theirs: aes-256-gcm; ours: nacl)'],
    ] as const) {
      await waitFor(`reason in the status of ${host.label}`, 20_000, async () => {
        const lines = (await host.weaveOk('status', 'connections')).split('\n');
        return lines.some(
          (line) =>
            line.startsWith(arrow) &&
            line.includes(other.address) &&
            line.includes(`no cipher in common with peer ${lists}`),
        );
      });
    }
    await h2.stopRouter();
    await h2.startRouter({ password: PASSWORD, peers: [h1.address] });
    await h1.waitEstablished(h2);
    await h2.waitEstablished(h1);
    assert.deepEqual(await negotiatedCiphers(hosts), ['aes-256-gcm', 'aes-256-gcm']);
  },
);

e2e('--cipher is ignored when no password is set', [], async (lab) => {
  const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
  await hosts[0].startRouter({ args: ['--cipher=aes-256-gcm'] });
  await hosts[1].startRouter({ args: ['--cipher=nacl'], peers: [hosts[0].address] });
  const { Attrs } = await hosts[0].waitEstablished(hosts[1]);
  assert.equal(Attrs?.['encrypted'], undefined);
});
