/**
 * Tests the cluster password: it is generated once, shared through a Secret, and never imposed on
 * an unencrypted cluster.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  loadOrGeneratePassword,
  type PasswordDeps,
} from '../../../../../features/kubernetes/node/load-or-generate-password.js';
import { WeaveError } from '../../../../../lib/core/errors.js';

class FakeSecret {
  version = 0;
  password: string | null = null;
  /** A password that another node writes between this node's read and write. */
  rival: string | null = null;

  deps(isClusterUnencrypted = false): PasswordDeps {
    let readVersion = -1;
    return {
      secret: { namespace: 'kube-system', name: 'weave-password', key: 'password' },
      hasRunUnencrypted: false,
      read: async () => {
        readVersion = this.version;
        return { password: this.password };
      },
      write: async (password) => {
        if (this.rival !== null) this.#store(this.rival);
        this.rival = null;
        if (readVersion !== this.version) return false;
        this.#store(password);
        return true;
      },
      isClusterUnencrypted: async () => isClusterUnencrypted,
      isPasswordInUse: async () => false,
      generate: () => 'generated',
    };
  }

  #store(password: string): void {
    this.version += 1;
    this.password = password;
  }
}

test('the first node generates the password and later nodes read it from the Secret', async () => {
  const secret = new FakeSecret();
  const first = await loadOrGeneratePassword(secret.deps());
  assert.deepEqual(first, { password: 'generated', source: 'generated' });
  const second = await loadOrGeneratePassword(secret.deps(true));
  assert.deepEqual(second, { password: 'generated', source: 'stored' });
});

test('two nodes that start concurrently agree on one password', async () => {
  const secret = new FakeSecret();
  secret.rival = 'of the other node';
  const found = await loadOrGeneratePassword(secret.deps());
  assert.deepEqual(found, { password: 'of the other node', source: 'stored' });
});

test('a node does not generate a password for a cluster that already runs unencrypted', async () => {
  const secret = new FakeSecret();
  const found = await loadOrGeneratePassword(secret.deps(true));
  assert.deepEqual(found, { password: '', source: 'none' });
  assert.equal(secret.password, null);
});

test('a node fails instead of starting unencrypted when the password Secret is missing', async () => {
  const deps = { ...new FakeSecret().deps(), read: async () => null };
  await assert.rejects(
    loadOrGeneratePassword(deps),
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
    await assert.rejects(loadOrGeneratePassword(secret.deps()), {
      code: 'password-secret-invalid',
    });
  }
});

test('a node does not generate a new password if the Secret is emptied while encrypted routers are running', async () => {
  const secret = new FakeSecret();
  const deps = { ...secret.deps(), isPasswordInUse: async () => true };
  await assert.rejects(loadOrGeneratePassword(deps), { code: 'password-secret-emptied' });
  assert.equal(secret.password, null, 'a new password would isolate this node');
});

test('only a node of an unencrypted cluster restarts unencrypted without the Secret', async () => {
  const load = (isClusterUnencrypted: boolean, hasRunUnencrypted: boolean) =>
    loadOrGeneratePassword({
      ...new FakeSecret().deps(isClusterUnencrypted),
      read: async () => null,
      hasRunUnencrypted,
    });
  assert.deepEqual(await load(true, true), { password: '', source: 'none' });
  await assert.rejects(load(true, false), { code: 'password-secret-missing' });
  await assert.rejects(load(false, true), { code: 'password-secret-missing' });
});

test('a node that looks under the wrong key neither starts unencrypted nor generates a password', async () => {
  for (const isClusterUnencrypted of [true, false]) {
    const read = async () => ({ password: null, keys: ['weave-passwd'] });
    const deps = { ...new FakeSecret().deps(isClusterUnencrypted), read };
    await assert.rejects(loadOrGeneratePassword(deps), /no key "password", only weave-passwd/);
  }
});
