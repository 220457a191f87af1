/** Tests the encoding and the size limits of trust records and membership messages. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { concatBytes } from '../../../../lib/core/bytes.ts';
import { isSignedBy, SigningKey } from '../../../../lib/core/crypto/host-key.ts';
import { DecodeError } from '../../../../lib/core/errors.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import {
  decodeMembershipMessage,
  encodeMembershipMessage,
  type MembershipMessage,
} from '../../../../mesh/members/membership-messages.ts';
import {
  batchTrustRecords,
  decodeTrustRecord,
  decodeTrustRecordList,
  encodeTrustRecordList,
  isCaKeyLinkValid,
  isTrustRecordSignedBy,
  signCaKeyLink,
  signTrustRecord,
  type TrustEntry,
  type TrustRecord,
} from '../../../../mesh/members/trust-record.ts';
import { hostKeyOf } from '../../../support/members.ts';

const [name, author] = [2, 1] as [PeerName, PeerName];
const ca = new SigningKey(new Uint8Array(32).fill(1));
const { publicKey } = hostKeyOf(name);
const link = signCaKeyLink(ca, '22'.repeat(32));
const ENTRIES: TrustEntry[] = [
  { type: 'certificate', name, publicKey, isAdmin: true, tokenId: '0102030405060708', author },
  { type: 'certificate', name, publicKey, isAdmin: false, tokenId: null, author },
  { type: 'revocation', name, keyId: 'ab'.repeat(16), reason: 'removed', author },
  { type: 'revocation', name, keyId: 'cd'.repeat(16), reason: 'replaced', author },
  { type: 'rule', text: 'wéb db', version: 2 ** 48 - 1, isActive: true, author },
  { type: 'route', text: 'x'.repeat(255), version: 0, isActive: false, author },
  link,
  { type: 'revokedToken', tokenId: '0102030405060708' },
  { type: 'grant', text: 'db token:0102030405060708', version: 0, isActive: true, author },
  { type: 'certificate', name, publicKey, isAdmin: false, wasAdmin: true, tokenId: null, author },
];
const record = signTrustRecord(ca, { isSnapshot: true, author, entries: ENTRIES });

/** Decodes an unsigned record with the given encoded entries. */
const decodeWithEntries = (entries: Uint8Array): TrustRecord =>
  decodeTrustRecord(concatBytes(record.bytes.subarray(0, 39), entries, new Uint8Array(64)));
/** Encodes entries of an unknown type that have no content. */
const emptyEntries = (count: number): Uint8Array => new Uint8Array(3 * count);

test('every type of trust record entry survives an encoding round trip', () => {
  assert.deepEqual(record.entries, ENTRIES);
  assert.deepEqual(
    [record.caKey, record.isSnapshot, record.author],
    [ca.publicKey.toHex(), true, 1],
  );
});

test('changing any byte of a trust record invalidates its signature', () => {
  assert.ok(isTrustRecordSignedBy(ca.publicKey, record, isSignedBy));
  for (let at = 0; at < record.bytes.length; at++) {
    const bytes = record.bytes.map((byte, i) => (i === at ? byte ^ 1 : byte));
    assert.ok(!isTrustRecordSignedBy(ca.publicKey, { ...record, bytes }, isSignedBy), `byte ${at}`);
  }
});

test('a signed CA key rollover is invalid if its new key is altered or its old and new keys are swapped', () => {
  assert.ok(isCaKeyLinkValid(link, isSignedBy));
  assert.ok(!isCaKeyLinkValid({ ...link, to: '23'.repeat(32) }, isSignedBy));
  assert.ok(!isCaKeyLinkValid({ ...link, from: link.to, to: link.from }, isSignedBy));
});

test('the trust record decoder counts optional entries of unknown types, and marks a rule with trailing bytes', () => {
  const rule = [3, 0, 17, ...new Uint8Array(13), 1, 0x61, 0xff, 0xff];
  const decoded = decodeWithEntries(Uint8Array.of(199, 0, 1, 7, ...rule));
  assert.equal(decoded.unknownEntryCount, 1);
  assert.deepEqual(decoded.entries, [
    { type: 'rule', text: 'a', version: 0, isActive: true, author: 0, hasUnknownFields: true },
  ]);
});

test('the trust record decoder rejects truncated entries and rules with invalid UTF-8', () => {
  for (const type of [1, 2, 3, 4, 5]) {
    assert.throws(() => decodeWithEntries(Uint8Array.of(type, 0, 2, 0, 0)), DecodeError);
  }
  assert.throws(() => decodeWithEntries(Uint8Array.of(99, 0, 2, 0)), DecodeError);
  assert.throws(() => decodeTrustRecord(record.bytes.subarray(0, 102)), DecodeError);
  const invalidText = [3, 0, 114, ...new Uint8Array(13), 100, ...new Uint8Array(100).fill(0xff)];
  assert.throws(() => decodeWithEntries(Uint8Array.from(invalidText)), /not valid UTF-8/);
});

test('the trust record decoder enforces limits on record size, entry count and records per message', () => {
  assert.throws(() => decodeTrustRecord(new Uint8Array(4 * 1024 * 1024 + 1)), /4194305 bytes/);
  assert.throws(() => decodeWithEntries(emptyEntries(32_769)), /too many entries/);
  const full = decodeWithEntries(emptyEntries(32_768));
  const decodeCopies = (original: TrustRecord, count: number): TrustRecord[] =>
    decodeTrustRecordList(encodeTrustRecordList(Array(count).fill(original)));
  assert.equal(decodeCopies(record, 16).length, 16);
  assert.throws(() => decodeCopies(record, 17), /too many records/);
  assert.throws(() => decodeCopies(full, 3), /too many records or entries/);
});

test('a long list of trust records is split into batches that stay within the message limits', () => {
  const full = decodeWithEntries(emptyEntries(32_768));
  const records = [...Array(20).fill(record), full, full, full, record];
  const batches = [...batchTrustRecords(records)].map(encodeTrustRecordList);
  assert.deepEqual(
    batches.flatMap(decodeTrustRecordList).map(({ id }) => id),
    records.map(({ id }) => id),
  );
});

test('every membership message survives an encoding round trip', () => {
  const { caKey, id: recordId } = record;
  const messages: MembershipMessage[] = [
    { kind: 'hello', caKey, hasSnapshot: true, hasPassword: false, records: [record] },
    { kind: 'hello', caKey, hasSnapshot: false, hasPassword: true, records: [] },
    { kind: 'records', records: [record, record] },
    { kind: 'accept' },
    { kind: 'refuse', reason: 'name-held' },
    { kind: 'name-free' },
    { kind: 'stored', recordId },
  ];
  for (const message of messages) {
    const payload = encodeMembershipMessage(message);
    assert.deepEqual(decodeMembershipMessage(payload), message);
    assert.throws(() => decodeMembershipMessage(payload.subarray(0, -1)), DecodeError);
  }
  assert.equal(decodeMembershipMessage(Uint8Array.of(99)), null);
});
