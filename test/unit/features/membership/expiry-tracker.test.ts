/** Tests when an admin expires ephemeral hosts, and when it suspects that it is cut off. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  CONNECT_GRACE_MS,
  ExpiryTracker,
  LOSS_WINDOW_MS,
  MINORITY_WAIT_MS,
  type ObservedMember,
} from '../../../../features/membership/expiry-tracker.js';

const TIMEOUT_MS = 300_000;
const HOUR_MS = 3_600_000;
const workers = (count: number): string[] => Array.from({ length: count }, (_, i) => `w${i}`);

/** An admin and its view. Names that start with `w` are ephemeral, and those with `a` are admins. */
class Admin {
  readonly members = new Map<string, ObservedMember>();
  readonly expired: string[] = [];
  holds: string[] = [];
  isLinkUp = true;
  answersLivenessChecks = false;
  nowMs = 0;
  #allRepliedAtMs = Number.NEGATIVE_INFINITY;
  #tracker = new ExpiryTracker();
  readonly #timeoutMs: number;

  constructor(names: readonly string[], timeoutMs = TIMEOUT_MS) {
    this.#timeoutMs = timeoutMs;
    this.run(1_000);
    for (const name of names) this.join(name);
    this.run(2 * LOSS_WINDOW_MS);
  }

  join(keyId: string, presence: ObservedMember['presence'] = 'reachable'): this {
    const removeAfterMs = keyId.startsWith('w') ? this.#timeoutMs : null;
    const isAdmin = keyId.startsWith('a');
    this.members.set(keyId, { keyId, isAdmin, removeAfterMs, isAdmittedHere: true, presence });
    return this;
  }

  set(presence: ObservedMember['presence'], names: readonly string[]): this {
    for (const name of names) if (this.members.has(name)) this.join(name, presence);
    return this;
  }

  /** Loses the hosts over one minute, as their sessions time out. */
  loseGradually(names: readonly string[]): this {
    for (const name of names) this.set('missing', [name]).run(60_000 / names.length);
    return this;
  }

  restart(): this {
    this.#tracker = new ExpiryTracker();
    return this;
  }

  run(durationMs: number): this {
    for (const endMs = this.nowMs + durationMs; this.nowMs < endMs; this.nowMs += 1_000) {
      const members = [...this.members.values()];
      const view = { members, isLinkUp: this.isLinkUp, allRepliedAtMs: this.#allRepliedAtMs };
      const { expired, held, needsLivenessCheck } = this.#tracker.handleView(view, this.nowMs);
      if (needsLivenessCheck && this.answersLivenessChecks) this.#allRepliedAtMs = this.nowMs;
      this.holds = [...new Set(held.map(({ reason }) => reason))];
      for (const { keyId } of expired) {
        this.members.delete(keyId);
        this.expired.push(keyId);
      }
    }
    return this;
  }

  get outcome(): [expired: number, ...holds: string[]] {
    return [this.expired.length, ...this.holds];
  }
}

test('expires the only worker after its timeout, which starts again if it returns', () => {
  const admin = new Admin(['w0', 'p']).set('missing', ['p']).run(HOUR_MS);
  admin.set('missing', ['w0']).run(TIMEOUT_MS).set('reachable', ['w0']).run(1_000);
  assert.deepEqual(admin.set('missing', ['w0']).run(TIMEOUT_MS).outcome, [0]);
  assert.deepEqual(admin.run(HOUR_MS).expired, ['w0']);
});

test('expires a host that has left immediately, and stopped hosts after their timeout', () => {
  const admin = new Admin([...workers(5), 'p']).set('stopped', workers(5)).set('left', ['w0', 'p']);
  assert.deepEqual(admin.run(TIMEOUT_MS).expired, ['w0']);
  assert.deepEqual(admin.run(1_000).expired, workers(5));
});

test('expires sixty workers in a row, although their sessions time out together', () => {
  const admin = new Admin([], 3_000);
  const names = workers(60);
  for (const [index, name] of names.entries()) {
    const earlier = names.slice(0, index);
    admin.set('silent', earlier).set('missing', earlier.slice(0, -10));
    admin.join(name, 'missing').run(2_000).set('reachable', [name]).run(2_000);
  }
  assert.deepEqual(admin.set('missing', names).run(2 * LOSS_WINDOW_MS).outcome, [60]);
});

test('a join just before the admin is cut off does not count against the hosts that answered', () => {
  const admin = new Admin(workers(5), 3_000).set('silent', workers(5)).join('w5').run(1_000);
  admin.set('reachable', workers(5)).run(1_000).loseGradually(workers(6));
  assert.deepEqual(admin.run(HOUR_MS).outcome, [0, 'isolated']);
});

test('a liveness check lets a short timeout end before the other sessions could time out', () => {
  const admin = new Admin(workers(3), 3_000).set('missing', ['w0']);
  assert.deepEqual(admin.run(30_000).outcome, [0]);
  admin.answersLivenessChecks = true;
  assert.deepEqual(admin.run(2_000).outcome, [1]);
});

test('keeps a fleet that vanished, even across a restart, until a new host joins', () => {
  const admin = new Admin(workers(20), 3_000).loseGradually(workers(20));
  assert.deepEqual(admin.run(MINORITY_WAIT_MS + HOUR_MS).outcome, [0, 'isolated']);
  assert.deepEqual(admin.restart().run(HOUR_MS).outcome, [0, 'isolated']);
  assert.deepEqual(admin.join('w20').run(5_000).outcome, [20]);
});

test('reports isolation before the timeout, but lets hosts connect after a restart', () => {
  const admin = new Admin(workers(3)).set('missing', workers(2));
  assert.deepEqual(admin.run(1_000).outcome, [0]);
  assert.deepEqual(admin.set('missing', workers(3)).run(1_000).outcome, [0, 'isolated']);
  assert.deepEqual(admin.restart().run(CONNECT_GRACE_MS).outcome, [0]);
  assert.deepEqual(admin.run(1_000).outcome, [0, 'isolated']);
});

test('when a partition heals, the hosts get their whole timeout to reconnect', () => {
  const admin = new Admin(workers(20)).loseGradually(workers(20)).run(HOUR_MS);
  assert.deepEqual(admin.set('reachable', workers(15)).run(TIMEOUT_MS - 1_000).outcome, [0]);
  assert.deepEqual(admin.set('reachable', workers(19)).run(2_000).expired, ['w19']);
});

test('expires hosts that vanished together if most hosts, or most permanent hosts, remain', () => {
  assert.deepEqual(new Admin(workers(20)).loseGradually(workers(10)).run(HOUR_MS).outcome, [10]);
  const hosts = [...workers(20), 'p0', 'p1'];
  assert.deepEqual(
    new Admin(hosts).loseGradually([...workers(20), 'p0']).run(HOUR_MS).outcome,
    [20],
  );
  assert.deepEqual(new Admin(hosts).loseGradually(hosts).run(HOUR_MS).outcome, [0, 'isolated']);
});

test('an admin that still reaches a few workers expires the others after a day', () => {
  const admin = new Admin(workers(20)).loseGradually(workers(18));
  assert.deepEqual(admin.run(MINORITY_WAIT_MS - HOUR_MS).outcome, [0, 'minority']);
  assert.deepEqual(admin.run(2 * HOUR_MS).outcome, [18]);
});

test('leaves the hosts that vanished with another admin to that admin, until it is removed', () => {
  const admin = new Admin([...workers(9), 'a0', 'a1']).loseGradually(['w0', 'w1', 'a0']);
  assert.deepEqual(admin.run(HOUR_MS).join('w9').run(HOUR_MS).outcome, [0, 'admin-missing']);
  assert.deepEqual(admin.set('missing', ['w5']).run(HOUR_MS).expired, ['w5']);
  admin.members.delete('a0');
  assert.deepEqual(admin.run(HOUR_MS).outcome, [3]);
});

test('keeps even a single worker while its own link is down', () => {
  const admin = new Admin(['w0']).set('missing', ['w0']);
  admin.isLinkUp = false;
  assert.deepEqual(admin.run(HOUR_MS).outcome, [0, 'link-down']);
  admin.isLinkUp = true;
  assert.deepEqual(admin.run(TIMEOUT_MS - 1_000).outcome, [0]);
  assert.deepEqual(admin.run(1_000).outcome, [1]);
});

test('time during which the admin was suspended or stopped does not count', () => {
  for (const interrupt of [(admin: Admin) => admin, (admin: Admin) => admin.restart()]) {
    const admin = new Admin(['w0']).set('missing', ['w0']).run(TIMEOUT_MS - 1_000);
    admin.nowMs += HOUR_MS;
    assert.deepEqual(interrupt(admin).run(TIMEOUT_MS).outcome, [0]);
    assert.deepEqual(admin.run(1_000).outcome, [1]);
  }
});

test('a host that has just joined gets time to start its router', () => {
  const admin = new Admin([], 3_000).join('w0', 'missing').join('w1', 'missing');
  assert.deepEqual(admin.run(CONNECT_GRACE_MS).outcome, [0]);
  assert.deepEqual(admin.run(1_000).outcome, [2]);
});
