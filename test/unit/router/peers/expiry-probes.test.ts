/** Tests how the router tells a power-off from a reboot, and whether its link is up. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { isPoweringOff } from '../../../../router/peers/expiry-probes.js';
import { requireNetns, requireTool } from '../../../support/requirements.js';

test('only a power-off or a halt counts as shutting down permanently', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'weave-systemctl-'));
  const path = process.env['PATH'];
  process.env['PATH'] = directory;
  t.after(() => {
    process.env['PATH'] = path;
    rmSync(directory, { recursive: true });
  });
  assert.equal(await isPoweringOff(), false);
  const jobs = {
    '812 poweroff.target start waiting': true,
    '812 halt.target     start waiting': true,
    '812 reboot.target   start waiting': false,
    '812 weave.service   restart running': false,
  };
  for (const [job, expected] of Object.entries(jobs)) {
    const script = `#!/bin/sh\necho '815 shutdown.target start waiting'\necho '${job}'\n`;
    writeFileSync(join(directory, 'systemctl'), script, { mode: 0o755 });
    assert.equal(await isPoweringOff(), expected, job);
  }
});

test('a default route through the bridge does not hide the state of the link', (t) => {
  if (!requireNetns(t) || !requireTool(t, 'ip')) return;
  const probes = new URL('../../../../router/peers/expiry-probes.js', import.meta.url);
  const program = `import('${probes}').then((m) => console.log(m.isUnderlayLinkUp(['weave'])))`;
  const script = `set -e
    for name in eth0 weave; do
      ip link add $name type veth peer name $name-peer
      ip link set $name-peer up
      ip link set $name up
      until ip link show $name | grep -q 'state UP'; do sleep 0.1; done
    done
    ip address add 198.51.100.1/24 dev eth0
    ip address add 10.32.0.1/12 dev weave
    ip route add default via 10.32.0.2
    "$0" -e "$1"
    ip link set eth0 down
    "$0" -e "$1"`;
  const args = ['--net', 'sh', '-c', script, process.execPath, program];
  assert.equal(execFileSync('unshare', args, { encoding: 'utf8' }), 'true\nfalse\n');
});
