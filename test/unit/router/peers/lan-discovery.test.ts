/** Tests which interfaces are used for LAN peer discovery. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { isWorkloadInterface } from '../../../../host/linux/interface-names.ts';

test('LAN discovery skips workload and container interfaces', () => {
  const names = ['weave', 'vethwe-tap', 'docker0', 'docker_gwbridge', 'br-0a1b2c3d4e5f', 'mybr0'];
  assert.deepEqual(
    names.filter(
      (name) => !isWorkloadInterface(name, { bridge: 'weave', dockerBridges: ['mybr0'] }),
    ),
    [],
  );
  assert.deepEqual(
    ['eth0', 'br-lan', 'br0', 'wlan0'].filter((name) =>
      isWorkloadInterface(name, { bridge: 'weave', dockerBridges: ['mybr0'] }),
    ),
    [],
  );
});
