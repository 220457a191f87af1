/** Tests when a host has local evidence that it is a clone, and when that evidence expires. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  MACHINE_POLL_INTERVAL_MS,
  MachineBinding,
  type MachineFingerprint,
} from '../../../../router/peers/clone-detection.ts';

const MACHINE = { machineId: 'id', hardwareUuid: 'uuid', nics: ['a', 'b'] };

/** Creates a disk that has run on MACHINE, and returns a function that boots from it. */
function install() {
  const state = { machineBinding: null };
  const store = { state, update: (changes: object) => void Object.assign(state, changes) };
  const boot = (changes: Partial<MachineFingerprint> = {}, keyId = 'key') =>
    new MachineBinding(keyId, { store, readFingerprint: () => ({ ...MACHINE, ...changes }) });
  boot();
  return boot;
}

function run(binding: MachineBinding, minutes: number, isConnected: boolean): void {
  for (let ms = 0; ms < minutes * 60_000; ms += MACHINE_POLL_INTERVAL_MS) binding.poll(isConnected);
}

test('a host counts as a copy if an ID or all of its NICs have changed', () => {
  for (const changes of [{ machineId: 'x' }, { hardwareUuid: 'x' }, { nics: ['x'] }]) {
    const boot = install();
    assert.equal(boot({ nics: ['a', 'c'] }).isCopied, false);
    assert.equal(boot({ machineId: '', hardwareUuid: '', nics: [] }).isCopied, false);
    assert.equal(boot(changes).isCopied, true);
    assert.equal(boot(changes, 'new key').isCopied, false);
  }
});

test('a restored host adopts its machine after an hour in the network, across reboots', () => {
  const boot = install();
  const changes = { nics: ['x'] };
  run(boot(changes), 600, false);
  run(boot(changes), 59, true);
  assert.equal(boot(changes).isCopied, true);
  run(boot(changes), 1, true);
  assert.equal(boot(changes).isCopied, false);
  boot(changes).handleVmFork();
  assert.equal(boot(changes).isCopied, true);
});

test('a key is new until it has been in the network for a minute', () => {
  const boot = install();
  run(boot(), 600, false);
  assert.equal(boot().isKeyNew, true);
  run(boot(), 1, true);
  assert.equal(boot().isKeyNew, false);
});
