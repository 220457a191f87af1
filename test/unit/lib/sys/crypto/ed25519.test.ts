/** Tests that every Ed25519 backend accepts exactly the same signatures. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  type Ed25519Backend,
  isSignedBy,
  setEd25519Backend,
  verifyEd25519WithOpenSsl,
} from '../../../../../lib/core/crypto/host-key.ts';
import {
  loadEd25519Backend,
  loadSodiumNativeEd25519,
} from '../../../../../lib/sys/crypto/ed25519.ts';

const KEY = 'b862409fb5c4c4123df2abf7462b88f041ad36dd6864ce872fd5472be363c5b1';
/** KEY plus a point of order 8. */
const MIXED_KEY = 'e9b2fe981587efae6478f48ba1fa60cec6126d0e26dde72a0a24f640dcd783e5';
const IDENTITY = `01${'00'.repeat(31)}`;
const BASE_POINT = `58${'66'.repeat(31)}`;
const R = 'c0f1225584444ec730446e231390781ffdd2f256e9fcbeb2f40dddc2c2233d7f';
/** The public key, R and S of signatures of the message "test", computed with noble-curves. */
const CASES = {
  ordinary: [KEY, R, '7c0ec3dc2eae6019b88cbfe37f1ad773b8fc3a249fa1cbaf3d4d45c70819c705'],
  unreduced: [KEY, R, '69e2b839491173718e29b7865e14b688b8fc3a249fa1cbaf3d4d45c70819c715'],
  lowOrderR: [KEY, IDENTITY, '4ec76ccbb94118628369e37e33b9ceb3d4a7f7824c5fcd95f586943d6d6a5000'],
  mixedOrderR: [
    KEY,
    '2d0eddaa7bbbb138cfbb91dcec6f87e0022d0da91603414d0bf2223d3ddcc280',
    'a41049d35c316bc84323dba07d9a494760eab245014589c49d68c4033bb4d906',
  ],
  mixedKeyCofactorless: [
    MIXED_KEY,
    'c9a3f86aae465f0e56513864510f3997561fa2c9e85ea21dc2292309f3cd6022',
    '85c1cf5b7d9b2f631e6997bbe03370121c98583fdbf4c8af0949e3730b224b0b',
  ],
  mixedKeyCofactored: [
    MIXED_KEY,
    BASE_POINT,
    'df369cb51a0257264b0fa38a713cb84ff7201184d9cc3b746bcc9013e096d408',
  ],
  lowOrderKey: [IDENTITY, BASE_POINT, IDENTITY],
  nonCanonicalKey: [`ee${'ff'.repeat(30)}7f`, BASE_POINT, IDENTITY],
  keyNotOnCurve: [`02${'00'.repeat(31)}`, BASE_POINT, IDENTITY],
} as const;

const BACKENDS = {
  'node:crypto': verifyEd25519WithOpenSsl,
  'sodium-native': await loadSodiumNativeEd25519(),
};

for (const [name, backend] of Object.entries(BACKENDS)) {
  const skip = backend === null && `${name} is not installed`;
  test(`Ed25519 verification with ${name} accepts only the edge-case signatures that the protocol allows`, {
    skip,
  }, async () => {
    setEd25519Backend(await loadEd25519Backend(async () => backend));
    const acceptedFor = (message: string): string[] =>
      Object.entries(CASES).flatMap(([title, [key, r, s]]) =>
        isSignedBy(Uint8Array.fromHex(key), Uint8Array.fromHex(r + s), message) ? title : [],
      );
    assert.deepEqual(acceptedFor('test'), ['ordinary', 'mixedKeyCofactorless']);
    assert.deepEqual(acceptedFor(''), []);
  });
}

test('an Ed25519 library is used only if it passes the self-test', async () => {
  const alsoAccepting =
    ([, r, s]: readonly [string, string, string]): Ed25519Backend =>
    (signature, ...rest) =>
      signature.toHex() === r + s || verifyEd25519WithOpenSsl(signature, ...rest);
  const correct = alsoAccepting(CASES.ordinary);
  const candidates = [
    null,
    () => false,
    alsoAccepting(CASES.unreduced),
    alsoAccepting(CASES.mixedOrderR),
  ];
  for (const backend of candidates)
    assert.equal(await loadEd25519Backend(async () => backend), verifyEd25519WithOpenSsl);
  assert.equal(await loadEd25519Backend(async () => correct), correct);
});
