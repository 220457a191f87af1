/**
 * Guards the frozen wire formats in spec/protocol.md. For each input in `protocol-3.json`, the
 * router must produce the recorded bytes and decode them again. See test/vectors/README.md for how
 * to add a case.
 *
 * @tools aegis
 */

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { decodeDnsNameEntries, encodeDnsNameEntries } from '../../dns/name-replicator.ts';
import { DropReason } from '../../fastdp/drop-reason.ts';
import { ReceiveKeys, SendKeys } from '../../fastdp/keys/aead-keys.ts';
import { deriveEpochKeys, derivePieceAlias, getAeadFactory } from '../../fastdp/keys/epoch-keys.ts';
import { PairKeyring } from '../../fastdp/keys/peer-pair-keyring.ts';
import { writeEncapsulationHeader, writeU48 } from '../../fastdp/packet/datagram-layout.ts';
import {
  cutIntoPieces,
  joinPieces,
  PIECE_HEADER_BYTES,
  pieceOverheadBytes,
} from '../../fastdp/packet/pieces.ts';
import {
  decodeMulticastSubscriptions,
  encodeMulticastSubscriptions,
} from '../../features/multicast/group-subscriptions.ts';
import {
  JoinExchange,
  type JoinTokenIssuer,
  runJoinInitiator,
  runJoinResponder,
} from '../../lib/api/join/exchange.ts';
import { formatJoinToken } from '../../lib/api/join/token.ts';
import { ByteWriter, concatBytes, encodeUtf8 } from '../../lib/core/bytes.ts';
import type { Clock } from '../../lib/core/clock.ts';
import { computeHostId, HostKey, isSignedBy, SigningKey } from '../../lib/core/crypto/host-key.ts';
import { parseNetworkPassword } from '../../lib/core/crypto/network-password.ts';
import { parseEndpoint } from '../../lib/core/ip.ts';
import { readMulticastGroup } from '../../lib/core/multicast-group.ts';
import { type PeerName, parsePeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import {
  loadAesGcmBackend,
  loadAndTestAegisBackend,
  loadChaChaBackend,
} from '../../lib/sys/crypto/load-aead.ts';
import { CONTROL_TAG, decodeGossip, encodeGossip } from '../../mesh/gossip/control-message.ts';
import { createDigestSyncRequest, respondToDigests } from '../../mesh/gossip/digest-sync.ts';
import { NOOP_GOSSIP_SENDER, type PartialGossipChannel } from '../../mesh/gossip/gossip-channel.ts';
import * as lan from '../../mesh/lan/lan-announcement.ts';
import { createHandshakeCredentials } from '../../mesh/members/handshake-credentials.ts';
import {
  decodeMembershipMessage,
  encodeMembershipMessage,
} from '../../mesh/members/membership-messages.ts';
import { NetworkMembership } from '../../mesh/members/network-membership.ts';
import * as trust from '../../mesh/members/trust-record.ts';
import { TrustRecordChannel } from '../../mesh/members/trust-record-channel.ts';
import { PairKeyExchange } from '../../mesh/pair/pair-key-exchange.ts';
import * as claims from '../../mesh/peer/peer-name-conflict-resolver.ts';
import { REKEY_INTERVAL_MS } from '../../mesh/peer/session-rekeyer.ts';
import { PeerPresenceTracker } from '../../mesh/records/peer-presence-tracker.ts';
import * as records from '../../mesh/records/signed-record.ts';
import * as changes from '../../mesh/topology/compact-topology-codec.ts';
import { RouterInfoExchange } from '../../router/peers/router-info-exchange.ts';
import { ConnectionRig } from '../sim/world/connection-rig.ts';
import { requireAegis } from '../support/requirements.ts';
import { exchange, openStream } from '../support/stream-pair.ts';
import { encodeCompactTopology } from '../support/topology.ts';
import { asJson, loadVectors, projectRoot } from '../support/vectors.ts';

// biome-ignore lint/suspicious/noExplicitAny: each format has its own fields, and a wrong one fails
type Input = any;

const FILE = 'protocol-3.json';
const vectors = loadVectors<Record<string, { input: Input; output?: unknown }[]>>(FILE);
const ciphers = {
  aesGcm: loadAesGcmBackend(),
  chaCha: loadChaChaBackend(),
  aegis: loadAndTestAegisBackend(),
};

const keyOf = ({ seed }: Input): HostKey => new HostKey(Uint8Array.fromHex(seed));
const passwordOf = ({ password }: Input) => parseNetworkPassword(encodeUtf8(password));

/** Returns a fake random source that yields the given hex strings in order. */
function scriptedRandom(numbers: readonly string[], id = '0'): Random {
  const left = numbers.map((hex) => Uint8Array.fromHex(hex));
  return {
    bytes: (count) => {
      assert.equal(left[0]?.length, count, 'random bytes were drawn in an unexpected order');
      return left.shift() as Uint8Array;
    },
    uint64: () => BigInt(id),
    float: () => assert.fail('unexpected request for a random fraction'),
  };
}

/**
 * Runs a router component against a stub record store and returns the records it publishes, keyed
 * by record type.
 */
function publishedRecords(write: (store: records.RecordPubSub) => void): object {
  const contents: Record<number, Uint8Array> = {};
  write({
    subscribe: () => {},
    publishesRecords: () => true,
    publish: (type, _number, content) => {
      contents[type] = content;
    },
  });
  return contents;
}

function session(input: Input): object {
  const ends = [input.initiator, input.responder].map((end: Input, at) => {
    const { name, nickname, uid, conn_id, random } = end;
    const rig = new ConnectionRig({
      outbound: at === 0,
      identity: { name: parsePeerName(name), nickname, uid: BigInt(uid), shortId: null },
      credentials: createHandshakeCredentials(keyOf(end), passwordOf(input)),
      maxVersion: 3,
      ciphers: ['aes-256-gcm'],
      random: scriptedRandom(Object.values(random), conn_id),
    });
    return { rig: rig.start(), writes: [] as Uint8Array[] };
  });
  const [initiator, responder] = ends as [(typeof ends)[0], (typeof ends)[0]];
  const carry = (): void => {
    while (ends.some(({ rig }) => rig.writes.length > 0)) {
      for (const [from, to] of [
        [initiator, responder],
        [responder, initiator],
      ] as const) {
        for (const bytes of from.rig.writes.splice(0)) {
          from.writes.push(bytes);
          to.rig.feed(bytes).connection.handleKeyReady(2, to.rig.nowMs);
          to.rig.collect();
        }
      }
    }
  };
  const message = Uint8Array.fromHex(input.message);
  const sendMessage = (): void => {
    for (const { rig } of ends) {
      rig.connection.send(message[0] as number, message.subarray(1));
      rig.collect();
    }
    carry();
  };
  carry();
  sendMessage();
  for (let nowMs = 30_000; nowMs <= REKEY_INTERVAL_MS; nowMs += 30_000) {
    for (const { rig } of ends) rig.advanceTo(nowMs);
    carry();
  }
  sendMessage();
  const [initiatorKeys, responderKeys] = ends.map(({ rig }) => {
    assert.deepEqual([rig.reason, rig.messages.length], [null, 2]);
    const { handshakeHash, sessionKey, connectionUid } =
      rig.introduction ?? assert.fail('no session');
    const [secondKey] = rig.keys.flatMap((action) => ('key' in action ? [action.key] : []));
    return {
      handshake_hash: handshakeHash,
      connection_uid: connectionUid,
      session_keys: [sessionKey, secondKey],
    };
  });
  assert.deepEqual(initiatorKeys, responderKeys);
  const side = ({ writes }: typeof initiator, { rig }: typeof initiator) => ({
    features: Object.fromEntries(rig.introduction?.features ?? []),
    writes,
  });
  return {
    ...initiatorKeys,
    initiator: side(initiator, responder),
    responder: side(responder, initiator),
  };
}

const caKeyOf = (input: Input): SigningKey => new SigningKey(passwordOf(input).caSeed);

/** Returns the membership state of a host that trusts the CA key of `input.password`. */
const membershipOf = (
  input: Input,
  identity = { name: 1 as PeerName, hostKey: new HostKey(new Uint8Array(32)) },
): NetworkMembership =>
  new NetworkMembership(
    { ...identity, password: passwordOf(input) },
    { random: { bytes: (count) => new Uint8Array(count) }, wallMs: () => 0 },
  );

function trustEntryOf(entry: Input): trust.TrustEntry {
  const { type } = entry;
  if (type === 'link') return trust.signCaKeyLink(caKeyOf(entry), entry.next_ca_key);
  const author = parsePeerName(entry.author);
  if (type === 'rule' || type === 'route') {
    return { type, text: entry.text, version: entry.version, isActive: entry.active, author };
  }
  const name = parsePeerName(entry.name);
  if (type === 'revocation') {
    return { type, name, keyId: entry.key_id, reason: entry.reason, author };
  }
  const publicKey = Uint8Array.fromHex(entry.host_key);
  return { type, name, publicKey, isAdmin: entry.admin, tokenId: entry.token_id, author };
}

function trustRecordOf(input: Input): trust.TrustRecord {
  const entries = input.entries.map(trustEntryOf);
  const content = { isSnapshot: input.snapshot, author: parsePeerName(input.author), entries };
  const record = trust.signTrustRecord(caKeyOf(input), content);
  assert.deepEqual(record.entries, entries);
  return record;
}

function trustRecord(input: Input): object {
  const record = trustRecordOf(input);
  const members = membershipOf(input);
  const parts = new TrustRecordChannel(members, () => []).digestSync;
  const knownKeys = new Set(parts.digests().keys());
  assert.deepEqual(members.receive([record], 'gossip').added, [record]);
  const [key, digest] = [...parts.digests()].find(([candidate]) => !knownKeys.has(candidate)) ?? [];
  return { record: record.bytes, id: record.id, part_key: key, part_digest: digest };
}

/**
 * Gives a snapshot to a host that trusts a former CA key, and reports the key that it then trusts.
 */
function snapshot(input: Input): object {
  const record = trustRecordOf(input);
  const members = membershipOf(input.receiver);
  members.receive([record], 'session');
  return { record: record.bytes, follows: members.caKey === record.caKey };
}

function membershipMessages(input: Input): object {
  const record = trustRecordOf(input);
  const { caKey, id: recordId } = record;
  const reasons = ['other-ca', 'removed', 'retired-ca', 'no-certificate', 'name-held'] as const;
  const messages = [
    { kind: 'hello', caKey, hasSnapshot: false, hasPassword: true, records: [record] },
    { kind: 'hello', caKey, hasSnapshot: true, hasPassword: false, records: [] },
    { kind: 'records', records: [record] },
    { kind: 'accept' },
    ...reasons.map((reason) => ({ kind: 'refuse', reason }) as const),
    { kind: 'name-free' },
    { kind: 'stored', recordId },
  ] as const;
  return messages.map((message) => ({
    kind: message.kind,
    reason: 'reason' in message ? message.reason : undefined,
    ...roundTrip(message, encodeMembershipMessage, decodeMembershipMessage),
  }));
}

function digests({ channel: name, count, parts }: Input): object {
  const channelOf = (all: [string, string][]): PartialGossipChannel => {
    const sums = new Map(all.map(([key, sum]) => [parsePeerName(key), BigInt(sum)]));
    return { name, digestSync: { digests: () => sums, stateOf: () => null } };
  };
  const local = channelOf(Object.entries(parts));
  const remote = channelOf([]);
  const replyOf = (channel: PartialGossipChannel, payload: Uint8Array): Uint8Array => {
    const [answer] = respondToDigests(payload, new Map([[name, channel]]));
    return concatBytes(...(answer?.reply?.encode() ?? []));
  };
  const compare = concatBytes(...createDigestSyncRequest(local, count).encode());
  const ask = replyOf(local, concatBytes(...createDigestSyncRequest(remote, count).encode()));
  return { compare, ask_from_empty_state: ask, want: replyOf(remote, ask) };
}

function topology(input: Input): object {
  const links = (input.links as Input[]).map(({ name, address, ...flags }) => {
    return { remotePeer: parsePeerName(name), remoteTcpAddr: address, ...flags };
  });
  const name = parsePeerName(input.name);
  const uid = BigInt(input.uid);
  const version = BigInt(input.version);
  const connections = new Map(links.map((link) => [link.remotePeer, link]));
  const { nickname, short_id: shortId } = input;
  const entry = { name, uid, version, nickname, shortId, connections };
  const updates = [
    { kind: 'complete', entry },
    {
      kind: 'changes',
      name,
      version,
      truncatedUid: changes.truncateUid(uid),
      baseVersion: BigInt(input.changes_since),
      checksum: changes.computeTopologyEntryChecksum(entry),
      removedLinks: input.removed.map(parsePeerName),
      changedLinks: links,
    },
  ] as const;
  const both = encodeCompactTopology(updates);
  assert.deepEqual(changes.decodeCompactTopology(both), updates);
  return { complete: encodeCompactTopology([updates[0]]), complete_then_changes: both };
}

function datagram(input: Input): object {
  const sender = parsePeerName(input.sender);
  const receiver = parsePeerName(input.receiver);
  const { cipher, epoch, counter } = input;
  const direction = { cipher, connectionUid: BigInt(input.connection_uid), sender, receiver };
  const keys = () =>
    deriveEpochKeys({ ...direction, lane: 0 }, epoch, Uint8Array.fromHex(input.session_key));
  const frame = Uint8Array.fromHex(input.frame);
  const plain = new Uint8Array(16 + 14 + frame.length + 16);
  writeU48(plain, 0, sender);
  const source = parsePeerName(input.source);
  const destination = parsePeerName(input.destination);
  plain.set(frame, writeEncapsulationHeader(plain, 16, source, destination, frame.length));
  const sealer = new SendKeys(keys(), getAeadFactory(ciphers, cipher));
  let sealed = plain;
  for (let i = 0; i <= counter; i++) {
    sealed = plain.slice();
    sealer.seal(sealed, 0, 14 + frame.length);
  }
  const opener = new ReceiveKeys(keys(), getAeadFactory(ciphers, cipher));
  assert.equal(opener.open(sealed.slice(), 0, sealed.length), DropReason.none);
  return { key: keys().key, salt: keys().nonceSalt, datagram: sealed };
}

function pieces({ lane, number, piece_size: pieceBytes, ...input }: Input): object {
  const [sender, receiver] = [parsePeerName(input.sender), parsePeerName(input.receiver)];
  const alias = derivePieceAlias({ sender, receiver, lane }, Uint8Array.fromHex(input.session_key));
  const whole = Uint8Array.fromHex(input.datagram);
  const buffer = new Uint8Array(whole.length + pieceOverheadBytes(whole.length, pieceBytes));
  buffer.set(whole, PIECE_HEADER_BYTES);
  cutIntoPieces(buffer, 0, whole.length, pieceBytes, alias, number);
  const all = Array.from({ length: Math.ceil(buffer.length / pieceBytes) }, (_, index) =>
    buffer.slice(index * pieceBytes, (index + 1) * pieceBytes),
  );
  const joinedBytes = joinPieces(buffer, 0, buffer.length, pieceBytes);
  assert.deepEqual(buffer.subarray(PIECE_HEADER_BYTES, PIECE_HEADER_BYTES + joinedBytes), whole);
  return { alias, pieces: all };
}

/**
 * Runs a pair key exchange between two hosts that support AEGIS-256 and each have one observed
 * address.
 */
function pair({ initiator, responder }: Input): object {
  const sent = [] as Uint8Array[];
  const agreed = [] as Uint8Array[];
  const [a, b] = [
    [initiator, responder],
    [responder, initiator],
  ].map(([own, other]) => {
    const name = parsePeerName(own.name);
    const endpoint = parseEndpoint(own.address) ?? assert.fail('no address');
    const pairing = new PairKeyExchange(
      { name, ciphers: ['aegis-256'] },
      {
        keys: { hostKey: keyOf(own), keyOf: () => keyOf(other).publicKey },
        random: scriptedRandom(own.random),
        localCandidates: () => [{ ...endpoint, isObserved: true }],
        onKey: (_peer, { key }) => agreed.push(key),
        onKeyAgreed: () => {},
        onPathMtu: () => {},
        countEvent: () => {},
      },
    );
    pairing.sender = { ...NOOP_GOSSIP_SENDER, unicast: (_to, payload) => sent.push(payload) > 0 };
    return { name, pairing };
  }) as [Input, Input];
  a.pairing.requestKey(b.name, 0);
  b.pairing.onGossipUnicast(sent[0], a.name, 0);
  a.pairing.onGossipUnicast(sent[1], b.name, 0);
  assert.deepEqual(agreed[0], agreed[1]);
  return { request: sent[0], response: sent[1], pair_key: agreed[0] };
}

/** Opens a stream between the hosts 00:00:00:00:00:01 and 02, and sends data and an end on it. */
function stream({ data }: Input): object {
  const { a, b, datagrams } = openStream();
  const [hello] = datagrams as [Uint8Array];
  assert.ok(Buffer.from(hello).equals(a.sign(hello.subarray(6, -16))));
  a.port.write(a.connId, Uint8Array.fromHex(data), 0);
  a.port.close(a.connId, true, 0);
  return { datagrams: [...datagrams, ...exchange(a, b)] };
}

function sealedFrame({ cipher, epoch, pair_key, source, destination, frame }: Input): object {
  const end = (local: string, remote: string): PairKeyring => {
    const names = { localPeer: parsePeerName(local), remotePeer: parsePeerName(remote) };
    const keys = new PairKeyring(names, ciphers);
    keys.install({ cipher, epoch, key: Uint8Array.fromHex(pair_key), isReady: true }, 0);
    return keys;
  };
  const sealed = concatBytes(new Uint8Array(20), Uint8Array.fromHex(frame), new Uint8Array(16));
  end(source, destination).seal(sealed, 0, frame.length / 2);
  assert.equal(end(destination, source).open(sealed.slice(), 0, sealed.length, 0), DropReason.none);
  return { sealed };
}

/** Runs a join in which the router grants a certificate to the host, as a worker or as an admin. */
function joining(input: Input): object {
  const { token_id: tokenId, admin: isAdmin, options, host, router } = input;
  const identityOf = (end: Input) => ({ hostKey: keyOf(end), name: parsePeerName(end.name) });
  const identity = identityOf(router);
  const members = membershipOf(input, identity);
  const token = {
    id: Uint8Array.fromHex(tokenId),
    secret: Uint8Array.fromHex(input.token_secret),
    issuer: computeHostId(identity.name, identity.hostKey.publicKey),
  };
  const joiner = { ...identityOf(host), runningNetwork: host.running ? members : undefined };
  const initiator = new JoinExchange(runJoinInitiator(token, joiner, scriptedRandom(host.random)));
  let networkTag: Uint8Array | null = null;
  const issuer: JoinTokenIssuer = {
    identity,
    findTokenSecret: () => token.secret,
    admitHost: (_id, joined) => {
      networkTag = joined.networkTag;
      return { grant: members.admit(joined, { isAdmin, tokenId }), isReusable: false, options };
    },
  };
  const responder = new JoinExchange(runJoinResponder(issuer, scriptedRandom(router.random)));
  const writes = [initiator.handleBytes()];
  for (const end of [responder, initiator, responder]) writes.push(end.handleBytes(writes.at(-1)));
  initiator.handleBytes(writes.at(-1));
  return {
    token: formatJoinToken(token),
    network_tag: networkTag,
    writes,
    reply: initiator.result,
  };
}

/** Encodes a value, checks that it decodes to the same value, and returns the bytes. */
function roundTrip<T>(
  value: T,
  encode: (value: T) => Uint8Array,
  decode: (bytes: Uint8Array) => unknown,
): { readonly bytes: Uint8Array } {
  const bytes = encode(value);
  assert.deepEqual(decode(bytes), value);
  return { bytes };
}

const FORMATS: Readonly<Record<string, (input: Input) => object>> = {
  '4.2 password': (input) => {
    const { psk, caSeed } = passwordOf(input);
    return { psk, ca_seed: caSeed, ca_key: membershipOf(input).caKey };
  },
  '4.3 host key': (input) => {
    const { publicKey } = keyOf(input);
    const id = computeHostId(parsePeerName(input.name), publicKey);
    return { host_key: publicKey, id, key_id: trust.computeHostKeyId(publicKey) };
  },
  '4.4 session': session,
  '5.1 trust record': trustRecord,
  '5.3 link': (input) => {
    const link = trust.signCaKeyLink(caKeyOf(input), input.next_ca_key);
    assert.ok(trust.isCaKeyLinkValid(link, isSignedBy));
    return { former_ca_key: link.from, signature: link.signature };
  },
  '5.3 snapshot': snapshot,
  '5.4 membership messages': membershipMessages,
  '6.1 gossip': ({ channel, source, destination, payload }) => {
    const common = { channel, source: parsePeerName(source), payload: Uint8Array.fromHex(payload) };
    const [tag, message] = destination
      ? [
          CONTROL_TAG.gossipUnicast,
          { ...common, kind: 'unicast', destination: parsePeerName(destination) },
        ]
      : [CONTROL_TAG.gossip, { ...common, kind: 'gossip' }];
    const { bytes } = roundTrip(message, encodeGossip, (all) => decodeGossip(tag, all));
    return { bytes: concatBytes(Uint8Array.of(tag), bytes) };
  },
  '6.2 digests': digests,
  '7.2 topology': topology,
  '8.1 record': ({ seed, origin, type, content, ...rest }) => {
    const unsigned = {
      ...rest,
      origin: parsePeerName(origin),
      recordType: type,
      content: Uint8Array.fromHex(content),
    };
    const record = { ...unsigned, signature: records.signRecord(keyOf({ seed }), unsigned) };
    assert.ok(records.isRecordSignedBy(keyOf({ seed }).publicKey, record, isSignedBy));
    const encode = (all: records.SignedRecord[]) =>
      concatBytes(...records.encodeSignedRecords(all));
    return {
      ...roundTrip([record], encode, records.decodeSignedRecords),
      digest: records.computeRecordDigest(record),
    };
  },
  '8.2 names': ({ names }) => {
    const origin = 1 as PeerName;
    const entries = names.map((name: Input) => ({ ...name, origin, tombstone: 0 }));
    const content = roundTrip(entries, encodeDnsNameEntries, (bytes) =>
      decodeDnsNameEntries(bytes, origin),
    );
    return { [records.HOST_RECORD_TYPE.names]: content.bytes };
  },
  '8.2 groups': ({ uid, groups, reason }) => {
    const read = (hex: string) =>
      readMulticastGroup(Uint8Array.fromHex(hex), 0, hex.length === 8 ? 4 : 6);
    const subscriptions = { uid: BigInt(uid), subscription: reason ?? new Set(groups.map(read)) };
    return {
      [records.HOST_RECORD_TYPE.groups]: roundTrip(
        subscriptions,
        encodeMulticastSubscriptions,
        decodeMulticastSubscriptions,
      ).bytes,
    };
  },
  '8.2 host state': ({ uid, state, absent }) =>
    publishedRecords((store) => {
      const deps = { records: store, uidOf: () => BigInt(uid), nowMs: () => 0, onChange: () => {} };
      const states = new PeerPresenceTracker({
        ...deps,
        localPeer: 1 as PeerName,
        isRevoked: () => false,
      });
      states.publishState(state);
      states.recordDeparture(parsePeerName(absent), 'removed');
    }),
  '8.2 router information': ({ version, started, looped_ports }) =>
    publishedRecords((store) => {
      const clock = { nowMs: () => 0, wallMs: () => started * 1000 } as Clock;
      new RouterInfoExchange(1 as PeerName, version, store, clock).publish(looped_ports);
    }),
  '9.2 datagram': datagram,
  '9.9 pieces': pieces,
  '10.1 pair': pair,
  '10.3 stream': stream,
  '10.2 sealed frame': sealedFrame,
  '11.2 name': ({ kind, name, uid, priority, about, nickname, address }) => {
    const claim = { kind, name: parsePeerName(name), uid: BigInt(uid), about: BigInt(about) };
    const message = { ...claim, namePriorityMs: priority, nickname, proof: new Uint8Array(64) };
    const { bytes } = roundTrip(
      message,
      claims.encodePeerNameMessage,
      claims.decodePeerNameMessage,
    );
    return { message: bytes, name_taken: claims.encodePeerNameInUseMessage(address, bytes) };
  },
  '12 join': joining,
  '13 announcement': ({ psk, name, port, time }) => {
    const key = lan.deriveLanAnnouncementKey(Uint8Array.fromHex(psk));
    return roundTrip(
      { name: parsePeerName(name), port, atMs: time },
      (announcement) => lan.encodeLanAnnouncement(announcement, key),
      (bytes) => lan.decodeLanAnnouncement(bytes, key),
    );
  },
};

test('every wire format has test vectors', () => {
  assert.deepEqual(Object.keys(vectors), Object.keys(FORMATS));
});

for (const [format, make] of Object.entries(FORMATS)) {
  for (const [at, vector] of (vectors[format] ?? []).entries()) {
    test(`the wire format "${format}" matches test vector ${at + 1}`, (t) => {
      if (vector.input.cipher === 'aegis-256' && !requireAegis(t)) return;
      const output = asJson(make(vector.input));
      if (vector.output === undefined && process.env['UPDATE_GOLDEN'] !== undefined) {
        vector.output = output;
        const path = join(projectRoot, 'test/vectors/data', FILE);
        writeFileSync(path, `${JSON.stringify(vectors, null, 1)}\n`);
      }
      assert.deepEqual(output, vector.output);
    });
  }
}

test('a trust record with an unknown entry and an extended entry is stored unchanged', () => {
  const [{ input, output }] = vectors['5.1 trust record'] as Input;
  const known = trust.decodeTrustRecord(Uint8Array.fromHex(output.record));
  const header = known.bytes.subarray(0, 39);
  const entryType = known.bytes[39] as number;
  const content = concatBytes(known.bytes.subarray(42, -64), encodeUtf8('more'));
  const writer = new ByteWriter().bytes(header).u8(200).u16be(1).u8(0);
  const unsigned = writer.u8(entryType).u16be(content.length).bytes(content).finish();
  const bytes = concatBytes(unsigned, caKeyOf(input).sign('weave-net 3 trust record', unsigned));
  const [stored] = membershipOf(input).receive([trust.decodeTrustRecord(bytes)], 'gossip').added;
  assert.deepEqual(stored?.entries, [
    { ...known.entries[0], unknown: { flags: 0, extension: encodeUtf8('more').toHex() } },
  ]);
  assert.deepEqual([stored?.unknownEntryCount, stored?.bytes], [1, bytes]);
});
