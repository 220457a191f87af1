/** Tests the findings and advice for VM ports. e2e/machines/protection uses real ports. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseMac } from '../../../../lib/core/mac.ts';
import { checkVmPorts } from '../../../../workloads/vms/vm-port-check.ts';
import { fake } from '../../../support/context.ts';

async function check(settings: object, { isMacTaken = false } = {}) {
  const port = { name: 'tap1', index: 7, up: true, carrier: true, mtu: 1376, ...settings };
  const ip = { links: () => [{ name: 'weave', mtu: 1376 }, port] };
  const [finding] = await checkVmPorts(
    fake({
      config: { bridge: 'weave' },
      hostDeps: { ip, netns: {} },
      arpProber: { ping: async () => null },
      vms: {
        refreshPorts: () =>
          new Map([['tap1', { index: 7, key: '', hasCarrier: true, isVm: true }]]),
        runningVmsOnPort: () => [],
        addressesOf: () => [],
        releasedAddressOf: () => null,
        mayUsePort: () => !isMacTaken,
      },
      dhcp: {
        state: 'on',
        obstacle: null,
        probePort: async () => true,
        rejectedMacOn: () => parseMac('52:54:00:00:00:01'),
      },
    }),
  );
  return [finding?.code, finding?.fix?.command];
}

test('no command lifts a restriction that an operator may have put on a port', async () => {
  assert.deepEqual(await check({ up: false }), ['vm-port-restricted', null]);
  assert.deepEqual(await check({ isIsolated: true }), ['vm-port-restricted', null]);
});

test('a small MTU is reported even on an isolated port', async () => {
  assert.deepEqual(await check({ isIsolated: true, mtu: 1300 }), [
    'vm-unreachable',
    'ip link set dev tap1 mtu 1376',
  ]);
});

test('a rejected MAC address is reported only while another VM uses it', async () => {
  assert.deepEqual(await check({}, { isMacTaken: true }), ['duplicate-vm-mac', null]);
  assert.deepEqual(await check({}), ['passed', undefined]);
});
