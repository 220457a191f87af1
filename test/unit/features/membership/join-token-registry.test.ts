/** Tests the expiry and usage limits of join tokens. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  getTokenState,
  JoinTokenRegistry,
  MAX_JOIN_TOKENS,
} from '../../../../features/membership/join-token-registry.ts';
import { systemRandom } from '../../../../lib/sys/random.ts';

const DAY_MS = 86_400_000;
/** Limits for a token that any number of hosts can use. */
const ANY = { validMs: DAY_MS, uses: null };

const at = (wallMs: number) => ({ wallMs, epoch: '', caKey: null, revokedIds: new Set<string>() });

function stateOf(tokens: JoinTokenRegistry, id: Uint8Array, wallMs: number): string {
  const token = tokens.get(id.toHex());
  return token === undefined ? 'unknown' : getTokenState(token, at(wallMs));
}

test('a join token is valid until it expires', () => {
  const tokens = new JoinTokenRegistry([], systemRandom);
  const { id } = tokens.issue(ANY, at(1000));
  assert.equal(stateOf(tokens, id, DAY_MS + 999), 'valid');
  assert.equal(stateOf(tokens, id, DAY_MS + 1000), 'expired');
});

test('a join token is invalid while the clock is wrong, and valid again once it is corrected', () => {
  const tokens = new JoinTokenRegistry([], systemRandom);
  const issuedAtMs = 1_700_000_000_000;
  const { id } = tokens.issue(ANY, at(issuedAtMs));
  assert.equal(stateOf(tokens, id, 5_000), 'expired');
  tokens.issue(ANY, at(issuedAtMs + 1000 * DAY_MS));
  assert.equal(stateOf(tokens, id, issuedAtMs - 60_000), 'valid');
});

test('a join token limited to two uses admits exactly two hosts, even across a restart', () => {
  const tokens = new JoinTokenRegistry([], systemRandom);
  const { id } = tokens.issue({ validMs: DAY_MS, uses: 2 }, at(0));
  tokens.consumeUse(id, 'key');
  const restarted = new JoinTokenRegistry(tokens.list(), systemRandom);
  assert.equal(stateOf(restarted, id, 0), 'valid');
  restarted.consumeUse(id, 'key');
  assert.equal(stateOf(restarted, id, 0), 'used-up');
});

test('a full registry discards an invalid token, but never a valid one', () => {
  const tokens = new JoinTokenRegistry([], systemRandom);
  const valid = tokens.issue({ validMs: DAY_MS / 2, uses: null }, at(0));
  const used = tokens.issue({ validMs: DAY_MS, uses: 1 }, at(0));
  tokens.consumeUse(used.id, 'key');
  for (let i = 2; i <= MAX_JOIN_TOKENS; i++) tokens.issue(ANY, at(0));
  assert.equal(stateOf(tokens, used.id, 0), 'unknown');
  assert.throws(() => tokens.issue(ANY, at(0)), { code: 'join-token-limit' });
  assert.equal(stateOf(tokens, valid.id, 0), 'valid');
});

test('a full registry keeps the token with which an expired fleet returns', () => {
  const tokens = new JoinTokenRegistry([], systemRandom);
  const fleet = tokens.issue({ ...ANY, removeAfterSeconds: 60 }, at(0));
  tokens.consumeUse(fleet.id, 'key');
  for (let day = 1; day <= MAX_JOIN_TOKENS; day++) tokens.issue(ANY, at(day * DAY_MS));
  assert.ok(tokens.get(fleet.id.toHex()));
});
