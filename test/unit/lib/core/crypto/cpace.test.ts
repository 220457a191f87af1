/**
 * Tests CPace with random passwords, corrupted shares, and the vectors in draft-irtf-cfrg-cpace,
 * appendix "Test vector for CPace using group X25519 and hash SHA-512".
 */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../../../lib/core/bytes.ts';
import {
  Cpace,
  type CpaceOptions,
  deriveCpaceGenerator,
  deriveKey,
} from '../../../../../lib/core/crypto/cpace.ts';
import { scalarMult } from '../../../../../lib/core/crypto/nacl.ts';
import { DecodeError } from '../../../../../lib/core/errors.ts';
import { fc } from '../../../../support/fast-check.ts';

const sessionId = Uint8Array.fromHex('7e4b4791d6a8ef019b936c79fb7f2c57');
const channel = Uint8Array.fromHex('0b415f696e69746961746f720b425f726573706f6e646572');
const generator = Uint8Array.fromHex(
  'd04bf6d41f6a289632a2e929fa29bebd51092512a7829fdde7d314b62f05a73f',
);
const ISK =
  '6e19b875f7a561d6b3ca3dbb9ef42ac55de3e717881018204b8922b4d5e53bb2' +
  'aa82c300bea7b65d2b671da71922ddf6472301b79bc270adfa8bf413285f2263';

const vectorA = (): CpaceOptions => ({
  generator,
  isInitiator: true,
  secretScalar: Uint8Array.fromHex(
    '21b4f4bd9e64ed355c3eb676a28ebedaf6d8f17bdc365995b319097153044080',
  ),
  associatedData: encodeUtf8('ADa'),
  sessionId,
});
const vectorB = (): CpaceOptions => ({
  generator,
  isInitiator: false,
  secretScalar: Uint8Array.fromHex(
    '848b0779ff415f0af4ea14df9dd1d3c29ac41d836c7808896c4eba19c51ac40a',
  ),
  associatedData: encodeUtf8('ADb'),
  sessionId,
});

test('the CPace generator matches the IETF draft test vector', () => {
  assert.deepEqual(deriveCpaceGenerator(encodeUtf8('Password'), channel, sessionId), generator);
});

test('CPace public shares and the session key match the IETF draft test vectors', () => {
  const a = new Cpace(vectorA());
  const b = new Cpace(vectorB());
  assert.equal(
    a.publicShare.toHex(),
    '1d13c89278cdadd826f6d8d7f887701430f8380ddc17611cdd6dc989ce0c9f32',
  );
  assert.equal(
    b.publicShare.toHex(),
    '248cccf6d5cdc3646f0ad593f9e6cef4e69d4945f8372e623512ecea32185623',
  );
  const fromA = a.finish(b.publicShare, encodeUtf8('ADb'));
  const fromB = b.finish(a.publicShare, encodeUtf8('ADa'));
  assert.equal(fromA.toHex(), ISK);
  assert.equal(fromB.toHex(), ISK);
});

test('CPace rejects the low-order shares listed in the IETF draft', () => {
  const weak = [
    '0000000000000000000000000000000000000000000000000000000000000000',
    '0100000000000000000000000000000000000000000000000000000000000000',
    'ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f',
    'e0eb7a7c3b41b8ae1656e3faf19fc46ada098deb9c32b1fd866205165f49b800',
    '5f9c95bca3508c24b1d0b1559c83ef5b04445cc4581c8e86d8224eddd09f1157',
    'edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f',
    'eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f',
  ];
  for (const share of weak) {
    const code = 'public-key-invalid';
    assert.throws(
      () => new Cpace(vectorA()).finish(Uint8Array.fromHex(share), encodeUtf8('ADb')),
      { code },
      share,
    );
  }
});

test('X25519 ignores the top bit of a public value, as the CPace draft requires', () => {
  const scalar = Uint8Array.fromHex(
    'af46e36bf0527c9d3b16154b82465edd62144c0ac1fc5a18506a2244ba449aff',
  );
  const results = {
    daffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff:
      'd8e2c776bbacd510d09fd9278b7edcd25fc5ae9adfba3b6e040e8d3b71b21806',
    dbffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff:
      'c85c655ebe8be44ba9c0ffde69f2fe10194458d137f09bbff725ce58803cdb38',
    d9ffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff:
      'db64dafa9b8fdd136914e61461935fe92aa372cb056314e1231bc4ec12417456',
    cdeb7a7c3b41b8ae1656e3faf19fc46ada098deb9c32b1fd866205165f49b880:
      'e062dcd5376d58297be2618c7498f55baa07d7e03184e8aada20bca28888bf7a',
    '4c9c95bca3508c24b1d0b1559c83ef5b04445cc4581c8e86d8224eddd09f11d7':
      '993c6ad11c4c29da9a56f7691fd0ff8d732e49de6250b6c2e80003ff4629a175',
  };
  for (const [point, expected] of Object.entries(results)) {
    assert.equal(scalarMult(scalar, Uint8Array.fromHex(point)).toHex(), expected);
  }
});

const exchange = (passwords: readonly [string, string], data: readonly [string, string]) => {
  const [a, b] = passwords.map((password, index) => {
    const scalar = new Uint8Array(randomBytes(32));
    const options = {
      isInitiator: index === 0,
      secretScalar: scalar,
      associatedData: encodeUtf8(data[index] as string),
    };
    return new Cpace({
      generator: deriveCpaceGenerator(encodeUtf8(password), encodeUtf8('test')),
      ...options,
    });
  }) as [Cpace, Cpace];
  return { a, b };
};

test('CPace session keys match if and only if the passwords and associated data match', async () => {
  const word = fc.string({ unit: 'binary', maxLength: 300 });
  await fc.assert(
    fc.property(word, word, word, (password, other, data) => {
      const { a, b } = exchange([password, password], [data, 'b']);
      const result = a.finish(b.publicShare, encodeUtf8('b'));
      assert.deepEqual(b.finish(a.publicShare, encodeUtf8(data)), result);
      const differ = exchange([password, other], [data, 'b']);
      const isk = differ.a.finish(differ.b.publicShare, encodeUtf8('b'));
      const same = isk.toHex() === differ.b.finish(differ.a.publicShare, encodeUtf8(data)).toHex();
      assert.equal(same, encodeUtf8(password).toHex() === encodeUtf8(other).toHex());
      const changed = exchange([password, password], [data, 'b']);
      const seen = changed.a.finish(changed.b.publicShare, encodeUtf8('c'));
      assert.notDeepEqual(changed.b.finish(changed.a.publicShare, encodeUtf8(data)), seen);
    }),
    { numRuns: 40 },
  );
});

test('CPace rejects its own public share if an attacker reflects it, and safely handles random shares', async () => {
  const { a } = exchange(['x', 'x'], ['', '']);
  assert.throws(() => a.finish(a.publicShare.slice(), encodeUtf8('')), {
    code: 'public-key-invalid',
  });
  await fc.assert(
    fc.property(fc.uint8Array({ maxLength: 40 }), (share) => {
      try {
        assert.equal(exchange(['x', 'x'], ['', '']).a.finish(share, encodeUtf8('')).length, 64);
      } catch (error) {
        assert.ok(error instanceof DecodeError);
      }
    }),
  );
});

test('keys derived for different purposes are different', () => {
  const isk = Uint8Array.fromHex(ISK);
  assert.notDeepEqual(deriveKey(isk, 'one'), deriveKey(isk, 'two'));
  assert.equal(deriveKey(isk, 'one').length, 32);
});
