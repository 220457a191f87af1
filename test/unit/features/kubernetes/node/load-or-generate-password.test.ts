/**
 * Tests the cluster password: it is generated once, shared through a Secret, and never imposed on
 * an unencrypted cluster.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ClusterApi } from '../../../../../features/kubernetes/node/cluster-api.ts';
import type { NodeContext } from '../../../../../features/kubernetes/node/context.ts';
import { loadOrGeneratePassword } from '../../../../../features/kubernetes/node/initial-password.ts';
import { WeaveError } from '../../../../../lib/core/errors.ts';
import { fake } from '../../../../support/context.ts';

class FakeSecret {
  version = 0;
  password: string | null = null;
  /** A password that another node writes between this node's read and write. */
  rival: string | null = null;

  exists = true;
  keys: string[] = [];
  annotations: Record<string, string> = { 'weave-net/start-over': 'new' };

  load(isClusterUnencrypted = false, hasRunUnencrypted = false) {
    let readVersion = -1;
    const Peers = isClusterUnencrypted ? [{ PeerName: '02:00:00:00:00:0a', NodeName: 'old' }] : [];
    const api = fake<ClusterApi>({
      peekRecord: async () => ({ 'kube-peers.weave.works/peers': JSON.stringify({ Peers }) }),
      readPassword: async () => {
        readVersion = this.version;
        return this.exists ? { password: this.password, keys: this.keys } : null;
      },
      writePassword: async (_secret, password) => {
        if (this.rival !== null) this.#store(this.rival);
        this.rival = null;
        if (readVersion !== this.version) return false;
        this.#store(password);
        return true;
      },
    });
    const context = fake<NodeContext>({
      api,
      identity: { createRecord: async () => this.annotations },
    });
    const secret = { namespace: 'kube-system', name: 'weave-password', key: 'password' };
    const history = hasRunUnencrypted ? 'ran-unencrypted' : 'nothing';
    return loadOrGeneratePassword(context, secret, history, () => 'generated');
  }

  #store(password: string): void {
    this.version += 1;
    this.password = password;
  }
}

test('the first node generates the password and later nodes read it from the Secret', async () => {
  const secret = new FakeSecret();
  const first = await secret.load();
  assert.deepEqual(first, { kind: 'password', password: 'generated', source: 'generated' });
  const second = await secret.load(true);
  assert.deepEqual(second, { kind: 'password', password: 'generated', source: 'stored' });
});

test('two nodes that start concurrently agree on one password', async () => {
  const secret = new FakeSecret();
  secret.rival = 'of the other node';
  const found = await secret.load();
  assert.deepEqual(found, { kind: 'password', password: 'of the other node', source: 'stored' });
});

test('a node does not generate a password for a cluster that already runs unencrypted', async () => {
  const secret = new FakeSecret();
  const found = await secret.load(true);
  assert.deepEqual(found, { kind: 'unencrypted' });
  assert.equal(secret.password, null);
});

test('a node fails instead of starting unencrypted when the password Secret is missing', async () => {
  const secret = Object.assign(new FakeSecret(), { exists: false });
  await assert.rejects(
    secret.load(),
    (error: unknown) => error instanceof WeaveError && error.code === 'password-secret-missing',
  );
});

test('a node rejects a password Secret that contains NUL bytes or invalid UTF-8', async () => {
  const secret = new FakeSecret();
  for (const bytes of [
    [0, 0x61],
    [0x61, 0, 0x62],
    [0x61, 0xe4],
  ]) {
    secret.password = Buffer.from(bytes).toString('utf8');
    await assert.rejects(secret.load(), {
      code: 'password-secret-invalid',
    });
  }
});

test('a node does not generate a new password for an emptied Secret until the cluster starts over', async () => {
  const secret = new FakeSecret();
  secret.annotations = { 'weave-net/network': 'first' };
  const message = /annotate --overwrite configmap weave-net weave-net\/start-over=first'/;
  await assert.rejects(secret.load(), { code: 'password-secret-emptied', message });
  assert.equal(secret.password, null, 'a new password would isolate this node');
  secret.annotations['weave-net/start-over'] = 'first';
  assert.equal((await secret.load()).kind, 'password');
  assert.equal(secret.password, 'generated');
});

test('only a node of an unencrypted cluster restarts unencrypted without the Secret', async () => {
  const load = (isClusterUnencrypted: boolean, hasRunUnencrypted: boolean) =>
    Object.assign(new FakeSecret(), { exists: false }).load(
      isClusterUnencrypted,
      hasRunUnencrypted,
    );
  assert.deepEqual(await load(true, true), { kind: 'unencrypted' });
  await assert.rejects(load(true, false), { code: 'password-secret-missing' });
  await assert.rejects(load(false, true), { code: 'password-secret-missing' });
});

test('a node that looks under the wrong key neither starts unencrypted nor generates a password', async () => {
  for (const isClusterUnencrypted of [true, false]) {
    const secret = Object.assign(new FakeSecret(), { keys: ['weave-passwd'] });
    await assert.rejects(secret.load(isClusterUnencrypted), /no key "password", only weave-passwd/);
  }
});
