/**
 * Tests the cluster password: it is generated once, shared through a Secret, and never imposed on
 * an unencrypted cluster.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { WeaveError } from '../../../../core/errors.js';
import { silentLogger } from '../../../../core/log.js';
import {
  loadOrGeneratePassword,
  maintainPasswordSecret,
  type PasswordDeps,
} from '../../../../kubernetes/node/network-password.js';

class FakeSecret {
  version = 0;
  password: string | null = null;
  /** A password that another node writes between this node's read and write. */
  rival: string | null = null;

  deps(isClusterUnencrypted = false): PasswordDeps {
    let readVersion = -1;
    return {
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
      isEncryptedRouterRunning: async () => false,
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

test('does not generate a password for a cluster that already runs unencrypted', async () => {
  const secret = new FakeSecret();
  const found = await loadOrGeneratePassword(secret.deps(true));
  assert.deepEqual(found, { password: '', source: 'none' });
  assert.equal(secret.password, null);
});

test('fails instead of starting unencrypted when the password Secret is missing', async () => {
  const deps = { ...new FakeSecret().deps(), read: async () => null };
  await assert.rejects(
    loadOrGeneratePassword(deps),
    (error: unknown) => error instanceof WeaveError && error.code === 'password-secret-missing',
  );
});

test('rejects a password Secret that contains NUL bytes or invalid UTF-8', async () => {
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

test('a running node restores the password if the Kubernetes Secret that holds it is emptied', async () => {
  const secret = new FakeSecret();
  const deps = { ...secret.deps(), isEncryptedRouterRunning: async () => true };
  await assert.rejects(loadOrGeneratePassword(deps), { code: 'password-secret-emptied' });
  assert.equal(secret.password, null, 'a new one would cut this node off');

  // The Secret is initially empty because the password came from elsewhere. It is then set,
  // deleted and recreated empty.
  const looks = ['empty', 'current', null, 'empty', 'current'] as const;
  const over = new Error('over');
  const stored: number[] = [];
  let look = -1;
  const keeping = maintainPasswordSecret({
    readState: async () => looks[look] ?? null,
    store: async () => stored.push(look) > 0,
    nodes: () => 3,
    random: () => 0.5,
    log: silentLogger,
    sleep: async (ms) => {
      assert.equal(ms, look < 0 ? 10_000 : 30_000, 'in a large cluster the next look is far away');
      look += 1;
      if (look === looks.length) throw over;
    },
  });
  await assert.rejects(keeping, over);
  assert.deepEqual(stored, [3]);
});

test('replaces an outdated password in the Secret with the current one', async () => {
  let stored = 0;
  const over = new Error('over');
  const keeping = maintainPasswordSecret({
    readState: async () => (stored === 0 ? 'old' : 'current'),
    store: async () => ++stored > 0,
    nodes: () => 1,
    random: () => 0.5,
    log: silentLogger,
    sleep: async () => {
      if (stored > 0) throw over;
    },
  });
  await assert.rejects(keeping, over);
  assert.equal(stored, 1);
});

test('a cluster of 1,000 nodes restores the password within five minutes after its Secret is emptied', async () => {
  const count = 1000;
  let [nowMs, isStored, restoredMs] = [0, true, Number.POSITIVE_INFINITY];
  const sleepers: { readonly atMs: number; readonly wake: () => void }[] = [];
  for (let node = 0; node < count; node++) {
    let looks = 0;
    void maintainPasswordSecret({
      readState: async () => (isStored ? 'current' : 'empty'),
      store: async () => {
        [isStored, restoredMs] = [true, nowMs];
        return true;
      },
      nodes: () => count,
      log: silentLogger,
      random: () => (node * 0.618 + ++looks * 0.377) % 1,
      sleep: (ms) => new Promise((wake) => sleepers.push({ atMs: nowMs + ms, wake })),
    });
  }
  // After five minutes, a new node would generate a different password.
  const [emptiedMs, limitMs] = [60_000, 300_000];
  while (restoredMs > nowMs && nowMs < limitMs) {
    const next = sleepers.reduce((first, one) => (one.atMs < first.atMs ? one : first));
    sleepers.splice(sleepers.indexOf(next), 1);
    if (nowMs < emptiedMs && next.atMs >= emptiedMs) isStored = false;
    nowMs = next.atMs;
    next.wake();
    await new Promise(setImmediate);
  }
  assert.ok(restoredMs < limitMs);
});
