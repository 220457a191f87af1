/** Hosts that call to join by a token. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { askRouter, JoinExchange } from '../../../../api/join-exchange.js';
import { type JoinToken, parseJoinToken } from '../../../../api/join-token.js';
import { concatBytes, utf8 } from '../../../../core/bytes.js';
import { systemClock } from '../../../../core/clock.js';
import { HostKey } from '../../../../core/crypto/host-key.js';
import {
  formatNetworkPassword,
  parseNetworkPassword,
} from '../../../../core/crypto/network-password.js';
import { silentLogger } from '../../../../core/log.js';
import { peerNameFromNumber } from '../../../../core/peer-name.js';
import { Members } from '../../../../mesh/members/members.js';
import { ACCEPT_BURST, ACCEPT_INTERVAL_MS } from '../../../../mesh/peer/accept-gate.js';
import { JoinService } from '../../../../router/peers/join-service.js';
import { systemRandom } from '../../../../sys/random.js';
import { testEnv } from '../../../support/env.js';

const ISSUER = peerNameFromNumber(1);
const newKey = (): HostKey => new HostKey(systemRandom.bytes(32));
const NOTHING: Uint8Array = new Uint8Array(0);
const PASSWORD = formatNetworkPassword(systemRandom.bytes(16), systemRandom.bytes(32));
const SECRETS = { password: PASSWORD, options: {} };
const ANY = { validMs: 60_000, uses: null };
const ONE = { validMs: 60_000, uses: 1 };

function serve(t: TestContext) {
  const folder = mkdtempSync(join(tmpdir(), 'weave-join-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const time = { nowMs: 1000, wallMs: 1_700_000_000_000 };
  const lines: string[] = [];
  const identity = { name: ISSUER, hostKey: newKey() };
  const membersOf = (password: string): Members =>
    new Members(
      { ...identity, password: parseNetworkPassword(utf8(password)) },
      { random: systemRandom, wallMs: () => 0 },
    );
  const members = membersOf(PASSWORD);
  const start = (known = members): JoinService =>
    new JoinService(
      { dbPrefix: `${folder}/`, identity, secrets: SECRETS },
      {
        env: testEnv({
          clock: { ...systemClock, nowMs: () => time.nowMs, wallMs: () => time.wallMs },
          log: { ...silentLogger, info: (text: string) => void lines.push(text) },
        }),
        members: known,
      },
    );
  return { folder, time, lines, members, membersOf, start, service: start() };
}

const tokenOf = (service: JoinService, limits = ONE as { validMs: number; uses: number | null }) =>
  parseJoinToken(service.issue(limits).token) ?? assert.fail();

/** A host that calls and says its first words. `proceed` does the rest. */
function call(
  t: TestContext,
  service: JoinService,
  token: JoinToken,
  remoteAddr = '192.0.2.9:1',
  name = peerNameFromNumber(2),
) {
  const host = new JoinExchange(askRouter(token, { name, hostKey: newKey() }, systemRandom));
  const caller = { answer: NOTHING, isClosed: false };
  const guest = service.protocol.open({
    remoteAddr,
    write: (bytes) => {
      caller.answer = concatBytes(caller.answer, bytes);
    },
    close: () => {
      caller.isClosed = true;
    },
  });
  t.after(() => guest.handleClosed());
  guest.handleBytes(host.handleBytes());
  const proceed = () => {
    while (host.result === null && caller.answer.length > 0) {
      const { answer } = caller;
      caller.answer = NOTHING;
      guest.handleBytes(host.handleBytes(answer));
    }
    return host.result;
  };
  return { caller, proceed };
}

test('a host with a token becomes a member, and gets the newest password', (t) => {
  const { service, members } = serve(t);
  assert.deepEqual(call(t, service, tokenOf(service)).proceed(), SECRETS);
  const [, guest] = members.list();
  assert.deepEqual([guest?.name, guest?.letInBy, guest?.isMember], [2, 1, true]);
  members.rotate();
  const { password } = call(t, service, tokenOf(service)).proceed() ?? assert.fail();
  assert.notEqual(password, PASSWORD);
  assert.equal(password, members.password());
});

test('a token for one host lets one in, also if two call at once, and over a restart', (t) => {
  const { service, start, members } = serve(t);
  const token = tokenOf(service);
  const [first, second] = [call(t, service, token), call(t, service, token)];
  assert.deepEqual(first.proceed(), SECRETS);
  assert.throws(() => second.proceed(), /already been used/);
  assert.throws(() => call(t, start(), token).proceed(), /already been used/);
  assert.equal(members.list().length, 2);
});

test('an expired token, and one from before the last removal, let nobody in', (t) => {
  const { service, time, members } = serve(t);
  const [early, late] = [tokenOf(service), tokenOf(service)];
  const waiting = call(t, service, early);
  members.rotate();
  assert.throws(() => waiting.proceed(), /the token is no longer valid/);
  assert.throws(() => call(t, service, late).proceed(), /the token is no longer valid/);
  const last = tokenOf(service);
  time.wallMs += ONE.validMs;
  assert.throws(() => call(t, service, last).proceed(), /expired/);
  assert.equal(members.list().length, 1);
});

test('a host that has moved to another network lets nobody into it by its old tokens', (t) => {
  const { service, start, membersOf } = serve(t);
  const token = tokenOf(service);
  const text = formatNetworkPassword(systemRandom.bytes(16), systemRandom.bytes(32));
  const elsewhere = start(membersOf(text));
  assert.throws(() => call(t, elsewhere, token).proceed(), /the token is no longer valid/);
});

test('a copy of this host that joins by its token takes neither its name nor its key', (t) => {
  for (let i = 0; i < 10; i++) {
    const { service, members } = serve(t);
    call(t, service, tokenOf(service), '192.0.2.9:1', ISSUER).proceed();
    assert.deepEqual(members.keyOf(ISSUER), members.hostKey.publicKey);
  }
});

test('a token is not used up by a host that is refused because of a full disk', (t) => {
  const { folder, service, members } = serve(t);
  const token = tokenOf(service);
  const obstacle = join(folder, 'join-tokens.json.new');
  mkdirSync(obstacle);
  assert.throws(() => call(t, service, token).proceed(), /disk is full/);
  assert.equal(members.list().length, 1);
  rmSync(obstacle, { recursive: true });
  assert.deepEqual(call(t, service, token).proceed(), SECRETS);
});

test('a caller is refused, and the router goes on, if the tokens cannot be read', (t) => {
  const { folder, service } = serve(t);
  mkdirSync(join(folder, 'join-tokens.json'));
  const [id, secret, issuer] = [8, 16, 16].map((count) => systemRandom.bytes(count));
  const token = { id, secret, issuer } as JoinToken;
  assert.throws(() => call(t, service, token).proceed(), { code: 'join-refused' });
});

test('as many hosts as may call at once can join at the same time', (t) => {
  const { service } = serve(t);
  const token = tokenOf(service, ANY);
  const calls = Array.from({ length: ACCEPT_BURST }, (_, i) =>
    call(t, service, token, `192.0.2.${i}:1`),
  );
  for (const { caller, proceed } of calls) {
    assert.equal(caller.isClosed, false, 'none has to go for another');
    assert.deepEqual(proceed(), SECRETS);
  }
});

test('attempts with a known token are limited in their rate, and other hosts have their turn', (t) => {
  const { service, time } = serve(t);
  const token = tokenOf(service, ANY);
  const flood = Array.from({ length: 2 * ACCEPT_BURST }, () =>
    call(t, service, token, '198.51.100.7:1'),
  );
  // The greeting alone costs nothing.
  const answered = flood.filter(({ caller }) => caller.answer.length > 5);
  assert.equal(answered.length, ACCEPT_BURST);
  const other = call(t, service, token);
  assert.equal(other.caller.answer.length, 0);
  time.nowMs += 2 * ACCEPT_INTERVAL_MS;
  call(t, service, token, '198.51.100.7:1');
  assert.deepEqual(other.proceed(), SECRETS);
});

test('strangers who ask to join cannot fill the log', (t) => {
  const { service, time, lines } = serve(t);
  const token = { ...tokenOf(service), id: systemRandom.bytes(8) };
  for (let i = 0; i < 50; i++) {
    time.nowMs += ACCEPT_INTERVAL_MS;
    call(t, service, token, `198.51.100.${i}:1`);
  }
  assert.equal(service.counters['join-attempts-refused'], 50);
  assert.equal(lines.length, 10);
});
