/** Checks spec/protocol.md against a real router, with a client that shares no code with it. */
import assert from 'node:assert/strict';
import { fileURLToPath } from 'node:url';
import { e2e } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';

const CLIENT = fileURLToPath(new URL('../../support/minimal-client.ts', import.meta.url));
const PSK = 'A'.repeat(21);
const PASSWORD = `weave3-${PSK}A${'b'.repeat(42)}`;
/** A password with the same pre-shared key, but another CA key. */
const OTHER_PASSWORD = `weave3-${PSK}A${'c'.repeat(42)}`;

e2e(
  'an independent protocol client can exchange frames with a router only if it has the current password',
  [],
  async (lab) => {
    const [host, client] = switchedHosts(lab, 2, { underlay: '4' }).hosts as [Host, Host];
    await host.startRouter({ password: PASSWORD });
    const workload = await Workload.attach(host, 'w1', '10.40.0.1/16');
    const argv = [process.execPath, CLIENT, host.address, '10.40.0.2', workload.address];
    const run = (password: string) =>
      lab.exec(client.netns, argv, { env: { WEAVE_PASSWORD: password }, timeoutMs: 30_000 });

    assert.match((await run(OTHER_PASSWORD)).stderr, /refused with reason 0/);

    const { code, stdout, stderr } = await run(PASSWORD);
    assert.equal(code, 0, stderr);
    const links = (await workload.exec(['ip', 'link'])).stdout.replaceAll(':', '');
    assert.ok(links.includes(`link/ether ${stdout.trim()} `), `${stdout} is not in ${links}`);
  },
);
