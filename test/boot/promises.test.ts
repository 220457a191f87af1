/**
 * Tests that clones of an installed disk become independent hosts, and that traffic flows with each
 * cipher. The machines boot systemd and have the package installed. See first-minutes.test.ts for
 * reboots and upgrades, and manual.test.ts for the rest of the manual.
 *
 *   w ── [p1] 192.0.2.1 ── bridge ── 192.0.2.2 [p2] ── w       p2 is a copy of p1's disk
 *
 * @suite explore
 * @tools aegis rpm systemd-nspawn
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Machine } from '../support/lab/machine.ts';
import { providePackages } from '../support/lab/packages.ts';
import { waitFor } from '../support/wait.ts';

const DEADLINE_MS = 60_000;
const SETTINGS = '/etc/weave/weave.yaml';
/** Prints the network password and the host key, which must differ between clones. */
const IDENTITY = 'cat /etc/weave/password; base64 /var/lib/weave/weavehost-key';
/** Each cipher setting, with the connection log entry that it should produce. */
const CIPHER_SETTINGS = [
  ['', /cipher=ae/],
  ['cipher: nacl', /cipher=nacl/],
  ['cipher: aes-256-gcm', /cipher=aes-256-gcm/],
] as const;

test('hosts cloned from one disk image get distinct identities and can communicate with every cipher', async (t) => {
  const built = await providePackages(t);
  if (built === null) return;
  const p1 = await Machine.boot(t, built);
  if (p1 === null) return;
  await p1.ok(`dpkg --install /mnt/${built.deb}`);
  assert.equal(await p1.ok('cat /etc/weave/password; ls /var/lib/weave 2>/dev/null || true'), '');
  const p2 = await Machine.boot(t, { ...built, copyOf: p1 });
  if (p2 === null) return;
  for (const [index, machine] of [p1, p2].entries()) {
    await machine.ok(`
      ip addr add 192.0.2.${index + 1}/24 dev host0; ip link set host0 up
      hostname p${index + 1}; ip netns add w`);
  }
  await Promise.all([p1, p2].map((machine) => machine.ok('weave launch')));
  const [mine, theirs] = [await p1.ok(IDENTITY), await p2.ok(IDENTITY)].map((x) => x.split('\n'));
  assert.deepEqual(
    mine?.filter((line) => line !== '' && theirs?.includes(line)),
    [],
  );
  await p2.ok('weave stop');
  const token = await p1.ok('weave join-token');
  await p2.ok(/echo \S+ \| weave join \S+/.exec(token)?.[0] ?? '');
  const address = (await p1.ok('weave attach w')).trim();
  await p2.ok('weave attach w');

  for (const [setting, shown] of CIPHER_SETTINGS) {
    await Promise.all(
      [p1, p2].map((machine) =>
        machine.ok(`cp -n ${SETTINGS} /root/before; cp /root/before ${SETTINGS}
          echo '${setting}' >> ${SETTINGS}; systemctl restart weave`),
      ),
    );
    await waitFor(`${shown}`, DEADLINE_MS, async () =>
      shown.test(await p2.ok('journalctl -t weave -o cat --no-pager --lines=40')),
    );
    await waitFor(`answer with ${setting}`, DEADLINE_MS, async () => {
      return (await p2.sh(`ip netns exec w ping -c 1 -W 1 ${address}`)).code === 0;
    });
  }
});
