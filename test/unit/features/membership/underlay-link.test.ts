/** Tests how a host finds out whether its own link is up. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import { requireNetns, requireTool } from '../../../support/requirements.ts';

test('a default route through the bridge does not hide the state of the link', (t) => {
  if (!requireNetns(t) || !requireTool(t, 'ip')) return;
  const probes = new URL('../../../../features/membership/underlay-link.ts', import.meta.url);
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
