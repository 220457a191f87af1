/** Tests the expiry and usage limits of join tokens. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { JoinRejectionCode } from '../../../api/join/exchange.js';
import { JoinTokenRegistry, MAX_JOIN_TOKENS } from '../../../membership/join-token-registry.js';
import { systemRandom } from '../../../sys/random.js';

const DAY_MS = 86_400_000;
/** Limits for a token that any number of hosts can use. */
const ANY = { validMs: DAY_MS, uses: null };

test('a join token is valid until it expires', () => {
  const tokens = new JoinTokenRegistry([], systemRandom);
  const { id } = tokens.issue(ANY, 1000, '');
  assert.equal(typeof tokens.find(id, DAY_MS + 999, ''), 'object');
  assert.equal(tokens.find(id, DAY_MS + 1000, ''), JoinRejectionCode.expired);
  assert.equal(tokens.find(systemRandom.bytes(8), 1000, ''), JoinRejectionCode.unknownToken);
});

test('an expired token stays invalid when the clock resets to 1970', () => {
  const tokens = new JoinTokenRegistry([], systemRandom);
  const issuedAtMs = 1_700_000_000_000;
  const { id } = tokens.issue(ANY, issuedAtMs, '');
  assert.equal(tokens.find(id, 5_000, ''), JoinRejectionCode.expired);
  assert.equal(
    typeof tokens.find(id, issuedAtMs - 60_000, ''),
    'object',
    'the clock was corrected',
  );
});

test('a join token limited to two uses admits exactly two hosts, even across a restart', () => {
  const tokens = new JoinTokenRegistry([], systemRandom);
  const { id } = tokens.issue({ validMs: DAY_MS, uses: 2 }, 0, '');
  tokens.consumeUse(id);
  const restarted = new JoinTokenRegistry(tokens.list(), systemRandom);
  assert.equal(typeof restarted.find(id, 0, ''), 'object');
  restarted.consumeUse(id);
  assert.equal(restarted.find(id, 0, ''), JoinRejectionCode.usedUp);
});

test('a token becomes invalid after a host is removed or the password changes', () => {
  const tokens = new JoinTokenRegistry([], systemRandom);
  const { id } = tokens.issue(ANY, 0, 'first');
  assert.equal(typeof tokens.find(id, 0, 'first'), 'object');
  assert.equal(tokens.find(id, 0, 'second'), JoinRejectionCode.replaced);
});

test('when too many join tokens exist, the one closest to expiry is discarded', () => {
  const tokens = new JoinTokenRegistry([], systemRandom);
  const first = tokens.issue(ANY, 0, '');
  const last = tokens.issue({ validMs: DAY_MS / 2, uses: null }, 0, '');
  for (let i = 2; i <= MAX_JOIN_TOKENS; i++) tokens.issue(ANY, 0, '');
  assert.equal(tokens.list().length, MAX_JOIN_TOKENS);
  assert.equal(tokens.find(last.id, 0, ''), JoinRejectionCode.unknownToken);
  assert.equal(typeof tokens.find(first.id, 0, ''), 'object');
});
