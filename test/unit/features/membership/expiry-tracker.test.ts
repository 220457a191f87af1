/** Tests when an admin suspects and expires an ephemeral host. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  CONNECT_GRACE_MS,
  ExpiryTracker,
  type ObservedMember,
} from '../../../../features/membership/expiry-tracker.ts';

const TIMEOUT_MS = 300_000;
const HOUR_MS = 3_600_000;

/** An admin with one ephemeral host. */
class Admin {
  tracker = new ExpiryTracker();
  nowMs = 0;
  heardAtMs = 0;
  isOffline = false;
  readonly #removeAfterMs: number;

  constructor(removeAfterMs = TIMEOUT_MS) {
    this.#removeAfterMs = removeAfterMs;
  }

  /** Shows the host in this state for a while, and returns the last decision about it. */
  see(presence: ObservedMember['presence'], durationMs = 1_000): string {
    let outcome = '';
    for (const endMs = this.nowMs + durationMs; this.nowMs < endMs;) {
      this.nowMs += 1_000;
      const silentForMs = this.nowMs - this.heardAtMs;
      const member = { keyId: 'key', removeAfterMs: this.#removeAfterMs, presence, silentForMs };
      const view = { members: [member], isOffline: this.isOffline };
      const { expired, suspected } = this.tracker.handleView(view, this.nowMs);
      outcome = expired.length > 0 ? 'expired' : suspected.length > 0 ? 'suspected' : 'kept';
    }
    return outcome;
  }
}

test('suspects a host after half of its timeout, which starts again if it returns', () => {
  for (const presence of ['missing', 'stopped'] as const) {
    const admin = new Admin();
    assert.equal(admin.see(presence, TIMEOUT_MS), 'suspected');
    admin.see('reachable');
    assert.equal(admin.see(presence, TIMEOUT_MS / 2 - 1_000), 'kept');
    assert.equal(admin.see(presence, TIMEOUT_MS / 2), 'suspected');
    assert.equal(admin.see(presence), 'expired');
  }
});

test('an answer from an unreachable host starts its timeout again', () => {
  const admin = new Admin();
  admin.see('missing', TIMEOUT_MS);
  admin.heardAtMs = admin.nowMs;
  assert.equal(admin.see('missing'), 'kept');
  assert.equal(admin.see('missing', TIMEOUT_MS), 'expired');
});

test('expires a host that has left immediately', () => {
  assert.equal(new Admin().see('left'), 'expired');
});

test('time during which the admin was offline, suspended or stopped does not count', () => {
  const interruptions = [
    (admin: Admin) => {
      admin.isOffline = true;
      assert.equal(admin.see('missing', HOUR_MS), 'kept');
      admin.isOffline = false;
    },
    (admin: Admin) => Object.assign(admin, { nowMs: admin.nowMs + HOUR_MS }),
    (admin: Admin) => Object.assign(admin, { tracker: new ExpiryTracker() }),
  ];
  for (const interrupt of interruptions) {
    const admin = new Admin();
    admin.see('missing', TIMEOUT_MS);
    interrupt(admin);
    assert.equal(admin.see('missing', TIMEOUT_MS - 1_000), 'suspected');
    assert.equal(admin.see('missing', 2_000), 'expired');
  }
});

test('a host gets time to connect after it has joined, and after the admin was suspended', () => {
  const admin = new Admin(3_000);
  assert.equal(admin.see('missing', CONNECT_GRACE_MS), 'suspected');
  admin.see('reachable');
  admin.nowMs += HOUR_MS;
  admin.see('reachable');
  assert.equal(admin.see('missing', CONNECT_GRACE_MS - 1_000), 'suspected');
  assert.equal(admin.see('missing'), 'expired');
});

test('a pause in the views while there are no ephemeral hosts delays no later expiry', () => {
  const admin = new Admin(3_000);
  admin.tracker.handleView({ members: [], isOffline: false }, admin.nowMs);
  admin.nowMs += HOUR_MS;
  admin.see('reachable');
  assert.equal(admin.see('missing', 3_000), 'expired');
});
