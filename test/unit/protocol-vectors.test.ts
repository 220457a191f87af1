/**
 * Guards the frozen wire formats in docs/protocol.md. For each input in `protocol-3.json`, the
 * router must produce the recorded bytes and decode them again. See test/vectors/README.md for how
 * to add a case.
 *
 * @tools aegis
 */

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { JoinExchange, runJoinInitiator, runJoinResponder } from '../../api/join-exchange.js';
import { formatJoinToken } from '../../api/join-token.js';
import { ByteReader, concatBytes, encodeUtf8, fromHex, toHex } from '../../core/bytes.js';
import type { Clock } from '../../core/clock.js';
import { computeHostId, HostKey, isSignedBy } from '../../core/crypto/host-key.js';
import { parseNetworkPassword } from '../../core/crypto/network-password.js';
import { parseEndpoint } from '../../core/ip.js';
import { readMulticastGroup } from '../../core/multicast-group.js';
import { type PeerName, parsePeerName } from '../../core/peer-name.js';
import type { Random } from '../../core/random.js';
import { decodeDnsNameEntries, encodeDnsNameEntries } from '../../dns/name-records.js';
import { DropReason } from '../../fastdp/drop-reason.js';
import { ReceiveKeys, SendKeys } from '../../fastdp/keys/aead-keys.js';
import { deriveEpochKeys, getAeadFactory } from '../../fastdp/keys/epoch-keys.js';
import { EndToEndKeyring } from '../../fastdp/keys/pair-keys.js';
import { writeEncapsulationHeader, writeU48 } from '../../fastdp/packet/datagram-layout.js';
import { CONTROL_TAG, decodeGossip, encodeGossip } from '../../mesh/control-message.js';
import { createDigestSyncRequest, respondToDigests } from '../../mesh/gossip/digests.js';
import { NOOP_GOSSIP_SENDER, type PartialGossipChannel } from '../../mesh/gossip-channel.js';
import * as lan from '../../mesh/lan/lan-announcement.js';
import { createHandshakeCredentials } from '../../mesh/members/handshake-credentials.js';
import { NetworkMembership } from '../../mesh/members/members.js';
import { decodeMembershipList, signMembershipList } from '../../mesh/members/membership-list.js';
import {
  computeMemberBucketDigests,
  decodeMembershipMessage,
  encodeMembershipMessage,
} from '../../mesh/members/messages.js';
import { EndToEndKeyExchange } from '../../mesh/pair/pair-key-exchange.js';
import * as claims from '../../mesh/peer/duplicate-peer-name.js';
import { REKEY_INTERVAL_MS } from '../../mesh/peer/rekeying.js';
import { PeerStateTracker } from '../../mesh/records/peer-state.js';
import * as pages from '../../mesh/records/record.js';
import * as changes from '../../mesh/topology/changes-codec.js';
import {
  decodeMulticastSubscriptions,
  encodeMulticastSubscriptions,
} from '../../multicast/group-subscriptions.js';
import { decodeRuleRecords, encodeRuleRecords } from '../../policy/allow/shared-rules.js';
import { RouterInfoExchange } from '../../router/peers/router-info.js';
import { loadAesGcmBackend, loadAndTestAegisBackend } from '../../sys/crypto/load-aead.js';
import { ConnectionRig } from '../sim/world/connection-rig.js';
import { requireAegis } from '../support/requirements.js';
import { loadVectors, projectRoot } from '../support/vectors.js';

// biome-ignore lint/suspicious/noExplicitAny: each format has its own fields, and a wrong one fails
type Input = any;

const FILE = 'protocol-3.json';
const vectors = loadVectors<Record<string, { input: Input; output?: unknown }[]>>(FILE);
const ciphers = { aead: loadAesGcmBackend(), aegis: loadAndTestAegisBackend() };

const keyOf = ({ seed }: Input): HostKey => new HostKey(fromHex(seed));
const passwordOf = ({ password }: Input) => parseNetworkPassword(encodeUtf8(password));

/** Returns a fake random source that yields the given hex strings in order. */
function scriptedRandom(numbers: readonly string[], id = '0'): Random {
  const left = numbers.map(fromHex);
  return {
    bytes: (count) => {
      assert.equal(left[0]?.length, count, 'random numbers are drawn in another order');
      return left.shift() as Uint8Array;
    },
    uint64: () => BigInt(id),
    float: () => assert.fail('no fractions are drawn'),
  };
}

/**
 * Runs a router component against a stub record store and returns the records it publishes, keyed
 * by record type.
 */
function publishedRecords(write: (book: pages.RecordPubSub) => void): object {
  const contents: Record<number, Uint8Array> = {};
  write({
    subscribe: () => {},
    isOrigin: () => true,
    publish: (subject, _number, content) => {
      contents[subject] = content;
    },
  });
  return contents;
}

function session(input: Input): object {
  const ends = [input.caller, input.called].map((end: Input, at) => {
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
  const [caller, called] = ends as [(typeof ends)[0], (typeof ends)[0]];
  const carry = (): void => {
    while (ends.some(({ rig }) => rig.writes.length > 0)) {
      for (const [from, to] of [
        [caller, called],
        [called, caller],
      ] as const) {
        for (const bytes of from.rig.writes.splice(0)) {
          from.writes.push(bytes);
          to.rig.feed(bytes).connection.handleKeyReady(2, to.rig.nowMs);
          to.rig.collect();
        }
      }
    }
  };
  const message = fromHex(input.message);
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
  const [ofCaller, ofCalled] = ends.map(({ rig }) => {
    assert.deepEqual([rig.reason, rig.messages.length], [null, 2]);
    const { binding, sessionKey, connectionUid } = rig.introduction ?? assert.fail('no session');
    const [renewed] = rig.keys.flatMap((action) => ('key' in action ? [action.key] : []));
    return {
      handshake_hash: binding,
      connection_uid: connectionUid,
      session_keys: [sessionKey, renewed],
    };
  });
  assert.deepEqual(ofCaller, ofCalled);
  const side = ({ writes }: typeof caller, { rig }: typeof caller) => ({
    features: Object.fromEntries(rig.introduction?.features ?? []),
    writes,
  });
  return { ...ofCaller, caller: side(caller, called), called: side(called, caller) };
}

function roster(input: Input): object {
  const byId = <T>(list: Input[], value: (one: Input) => T): Map<string, T> =>
    new Map(list.map((one) => [one.id ?? one.tag, value(one)]));
  const content = {
    number: input.number,
    secret: fromHex(input.secret),
    replaced: byId(input.replaced, ({ number }) => number),
    members: byId(input.members, ({ name }) => parsePeerName(name)),
    removed: byId(input.removed, ({ name, by, number }) => {
      return { name: parsePeerName(name), by: parsePeerName(by), number };
    }),
  };
  const made = signMembershipList(content, parsePeerName(input.author), keyOf(input));
  assert.deepEqual(decodeMembershipList(made.bytes), made);
  return { roster: made.bytes, id: made.id, tag: made.tag, alias: made.alias };
}

/** Encodes the membership messages sent by the only host of a new network. */
function members(input: Input): object {
  const host = new NetworkMembership(
    { name: parsePeerName(input.name), hostKey: keyOf(input), password: passwordOf(input) },
    { random: scriptedRandom([]), wallMs: () => 0 },
  );
  const [self, digest, parts] = [
    host.own,
    toHex(host.digest()),
    computeMemberBucketDigests(host.hosts()),
  ];
  const messages = [
    { kind: 'digest', digest, self },
    { kind: 'ask', digest, self, roster: host.rosterId, after: 0, parts },
    { kind: 'tell', hasMore: false, roster: null, hosts: [self] },
    { kind: 'refuse', reason: 'new-password' },
  ] as const;
  for (const one of messages)
    assert.deepEqual(decodeMembershipMessage(encodeMembershipMessage(one)), one);
  const encoded = Object.fromEntries(
    messages.map((one) => [one.kind, encodeMembershipMessage(one)]),
  );
  return { mark: self.mark, roster_id: host.rosterId, messages: encoded };
}

function digests({ channel: name, count, parts }: Input): object {
  const channelOf = (all: [string, string][]): PartialGossipChannel => {
    const sums = new Map(all.map(([key, sum]) => [parsePeerName(key), BigInt(sum)]));
    return { name, parts: { digests: () => sums, stateOf: () => null } };
  };
  const [ours, theirs] = [channelOf(Object.entries(parts)), channelOf([])];
  const replyOf = (channel: PartialGossipChannel, payload: Uint8Array): Uint8Array => {
    const [answer] = respondToDigests(payload, new Map([[name, channel]]));
    return concatBytes(...(answer?.reply?.encode() ?? []));
  };
  const compare = concatBytes(...createDigestSyncRequest(ours, count).encode());
  const ask = replyOf(ours, concatBytes(...createDigestSyncRequest(theirs, count).encode()));
  return { compare, ask_if_the_neighbour_has_nothing: ask, its_want: replyOf(theirs, ask) };
}

function topology(input: Input): object {
  const links = (input.links as Input[]).map(({ name, address, ...flags }) => {
    return { remotePeer: parsePeerName(name), remoteTcpAddr: address, ...flags };
  });
  const [name, uid, version] = [
    parsePeerName(input.name),
    BigInt(input.uid),
    BigInt(input.version),
  ];
  const connections = new Map(links.map((link) => [link.remotePeer, link]));
  const { nickname, short_id: shortId } = input;
  const entry = { name, uid, version, nickname, shortId, connections };
  const news = [
    { kind: 'complete', entry },
    {
      kind: 'changes',
      name,
      version,
      uidMark: changes.truncateUid(uid),
      since: BigInt(input.changes_since),
      sum: changes.computeTopologyEntryChecksum(entry),
      gone: input.removed.map(parsePeerName),
      links,
    },
  ] as const;
  const both = changes.encodeCompactTopology(news);
  assert.deepEqual(changes.decodeCompactTopology(both), news);
  return { complete: changes.encodeCompactTopology([news[0]]), complete_then_changes: both };
}

function datagram(input: Input): object {
  const [sender, receiver] = [parsePeerName(input.sender), parsePeerName(input.receiver)];
  const { cipher, epoch, counter } = input;
  const direction = { cipher, connectionUid: BigInt(input.connection_uid), sender, receiver };
  const keys = () => deriveEpochKeys({ ...direction, lane: 0 }, epoch, fromHex(input.session_key));
  const frame = fromHex(input.frame);
  const plain = new Uint8Array(16 + 14 + frame.length + 16);
  writeU48(plain, 0, sender);
  const [source, destination] = [parsePeerName(input.source), parsePeerName(input.destination)];
  plain.set(frame, writeEncapsulationHeader(plain, 16, source, destination, frame.length));
  const sealer = new SendKeys(keys(), getAeadFactory(ciphers, cipher));
  let sealed = plain;
  for (let i = 0; i <= counter; i++) {
    sealed = plain.slice();
    sealer.seal(sealed, 0, 14 + frame.length);
  }
  const opener = new ReceiveKeys(keys(), getAeadFactory(ciphers, cipher));
  assert.equal(opener.open(sealed.slice(), 0, sealed.length), DropReason.none);
  return { key: keys().key, salt: keys().salt, datagram: sealed };
}

/**
 * Runs a pair key exchange between two hosts that support AEGIS-256 and each have one observed
 * address.
 */
function pair({ asker, answerer }: Input): object {
  const [sent, agreed] = [[] as Uint8Array[], [] as Uint8Array[]];
  const [a, b] = [
    [asker, answerer],
    [answerer, asker],
  ].map(([own, other]) => {
    const name = parsePeerName(own.name);
    const endpoint = parseEndpoint(own.address) ?? assert.fail('no address');
    const pairing = new EndToEndKeyExchange(
      { name, ciphers: ['aegis-256'] },
      {
        keys: { hostKey: keyOf(own), keyOf: () => keyOf(other).publicKey },
        random: scriptedRandom(own.random),
        candidates: () => [{ ...endpoint, isObserved: true }],
        onKey: (_peer, { key }) => agreed.push(key),
        onPaired: ({ linkKey }) => agreed.push(linkKey),
        onMtu: () => {},
        count: () => {},
      },
    );
    pairing.sender = { ...NOOP_GOSSIP_SENDER, unicast: (_to, payload) => sent.push(payload) > 0 };
    return { name, pairing };
  }) as [Input, Input];
  a.pairing.requestKey(b.name, 0);
  b.pairing.onGossipUnicast(sent[0], a.name, 0);
  a.pairing.onGossipUnicast(sent[1], b.name, 0);
  assert.deepEqual(agreed.slice(0, 2), agreed.slice(2));
  return { ask: sent[0], answer: sent[1], pair_key: agreed[0], link_key: agreed[1] };
}

function sealedFrame({ cipher, epoch, pair_key, source, destination, frame }: Input): object {
  const end = (local: string, remote: string): EndToEndKeyring => {
    const names = { localPeer: parsePeerName(local), remotePeer: parsePeerName(remote) };
    const keys = new EndToEndKeyring(names, ciphers);
    keys.install({ cipher, epoch, key: fromHex(pair_key), isReady: true }, 0);
    return keys;
  };
  const sealed = concatBytes(new Uint8Array(20), fromHex(frame), new Uint8Array(16));
  end(source, destination).seal(sealed, 0, frame.length / 2);
  assert.equal(end(destination, source).open(sealed.slice(), 0, sealed.length, 0), DropReason.none);
  return { sealed };
}

function joining({ token_id, token_secret, password, options, host, router }: Input): object {
  const identityOf = (end: Input) => ({ hostKey: keyOf(end), name: parsePeerName(end.name) });
  const identity = identityOf(router);
  const issuer = computeHostId(identity.name, identity.hostKey.publicKey);
  const token = { id: fromHex(token_id), secret: fromHex(token_secret), issuer };
  const asking = new JoinExchange(
    runJoinInitiator(token, identityOf(host), scriptedRandom(host.random)),
  );
  const door = { identity, find: () => token.secret, admit: () => ({ password, options }) };
  const answering = new JoinExchange(runJoinResponder(door, scriptedRandom(router.random)));
  const writes = [asking.handleBytes()];
  for (const end of [answering, asking, answering]) writes.push(end.handleBytes(writes.at(-1)));
  asking.handleBytes(writes.at(-1));
  assert.deepEqual(asking.result, { password, options });
  return { token: formatJoinToken(token), writes };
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
    const { psk: door, secret } = passwordOf(input);
    const options = { name: 1 as PeerName, hostKey: new HostKey(new Uint8Array(32)) };
    const deps = { random: scriptedRandom([]), wallMs: () => 0 };
    const { rosterId } = new NetworkMembership({ ...options, password: passwordOf(input) }, deps);
    return { door, secret: secret ?? undefined, first_roster_id: rosterId };
  },
  '4.3 host key': (input) => {
    const { publicKey } = keyOf(input);
    return { host_key: publicKey, id: computeHostId(parsePeerName(input.name), publicKey) };
  },
  '4.4 session': session,
  '5.2 roster': roster,
  '5.3 members': members,
  '6.1 gossip': ({ channel, source, destination, payload }) => {
    const common = { channel, source: parsePeerName(source), payload: fromHex(payload) };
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
  '8.1 page': ({ seed, author, subject, content, ...rest }) => {
    const unsigned = {
      ...rest,
      origin: parsePeerName(author),
      recordType: subject,
      content: fromHex(content),
    };
    const page = { ...unsigned, signature: pages.signRecord(keyOf({ seed }), unsigned) };
    assert.ok(pages.isRecordSignedBy(keyOf({ seed }).publicKey, page, isSignedBy));
    const encode = (all: pages.SignedRecord[]) => concatBytes(...pages.encodeSignedRecords(all));
    return {
      ...roundTrip([page], encode, pages.decodeSignedRecords),
      digest: pages.computeRecordDigest(page),
    };
  },
  '8.2 names': ({ names }) => {
    const origin = 1 as PeerName;
    const entries = names.map((name: Input) => ({ ...name, origin, tombstone: 0 }));
    const content = roundTrip(entries, encodeDnsNameEntries, (bytes) =>
      decodeDnsNameEntries(bytes, origin),
    );
    return { [pages.HOST_RECORD_TYPE.names]: content.bytes };
  },
  '8.2 groups': ({ uid, groups, reason }) => {
    const read = (hex: string) => readMulticastGroup(fromHex(hex), 0, hex.length === 8 ? 4 : 6);
    const said = { uid: BigInt(uid), needs: reason ?? new Set(groups.map(read)) };
    return {
      [pages.HOST_RECORD_TYPE.groups]: roundTrip(
        said,
        encodeMulticastSubscriptions,
        decodeMulticastSubscriptions,
      ).bytes,
    };
  },
  '8.2 rules': ({ records }) => ({
    [pages.HOST_RECORD_TYPE.rules]: roundTrip(records, encodeRuleRecords, decodeRuleRecords).bytes,
  }),
  '8.2 standing': ({ uid, state, absent }) =>
    publishedRecords((book) => {
      const deps = { records: book, uidOf: () => BigInt(uid), nowMs: () => 0, onChange: () => {} };
      const standings = new PeerStateTracker({ ...deps, self: 1 as PeerName });
      standings.publishState(state);
      standings.dismiss(parsePeerName(absent), 'removed');
    }),
  '8.2 facts': ({ version, started, looped_ports }) =>
    publishedRecords((book) => {
      const clock = { nowMs: () => 0, wallMs: () => started * 1000 } as Clock;
      new RouterInfoExchange(1 as PeerName, version, book, clock).publish(looped_ports);
    }),
  '9.2 datagram': datagram,
  '10.1 pair': pair,
  '10.2 sealed frame': sealedFrame,
  '11.2 name': ({ kind, name, uid, seniority, about, nickname, address }) => {
    const claim = { kind, name: parsePeerName(name), uid: BigInt(uid), about: BigInt(about) };
    const message = { ...claim, seniorityMs: seniority, nickname, proof: new Uint8Array(64) };
    const { bytes } = roundTrip(
      message,
      claims.encodePeerNameMessage,
      claims.decodePeerNameMessage,
    );
    return { message: bytes, name_taken: claims.encodePeerNameInUseMessage(address, bytes) };
  },
  '12 join': joining,
  '13 announcement': ({ door, name, port, time }) => {
    const key = lan.deriveLanAnnouncementKey(fromHex(door));
    return roundTrip(
      { name: parsePeerName(name), port, atMs: time },
      (announcement) => lan.encodeLanAnnouncement(announcement, key),
      (bytes) => lan.decodeLanAnnouncement(bytes, key),
    );
  },
};

/**
 * Converts a value to the vector file's JSON form, with bytes as hex and bigints as decimal
 * strings.
 */
function asJson(value: unknown): unknown {
  if (value instanceof Uint8Array) return toHex(value);
  if (typeof value === 'bigint') return `${value}`;
  if (Array.isArray(value)) return value.map(asJson);
  if (typeof value !== 'object' || value === null) return value;
  const fields = Object.entries(value).filter(([, field]) => field !== undefined);
  return Object.fromEntries(fields.map(([key, field]) => [key, asJson(field)]));
}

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

test('control message tags and record types keep their assigned numbers', () => {
  const { members, nameTaken, freshKeys } = CONTROL_TAG;
  assert.deepEqual([members, nameTaken, freshKeys], [8, 9, 10]);
  const { roundTrips, ruleFault, routes, versionLimit } = pages.HOST_RECORD_TYPE;
  assert.deepEqual([roundTrips, ruleFault, routes, versionLimit], [5, 17, 18, 140]);
});

test('a membership list with unknown extension fields is accepted and forwarded unchanged', () => {
  const [{ input, output }] = vectors['5.2 roster'] as Input;
  const extended = (extension: Uint8Array): Uint8Array => {
    const reader = new ByteReader(fromHex(output.roster));
    const content = reader.bytes(reader.remaining - 6 - 64 - 64);
    const unsigned = concatBytes(content, extension, reader.bytes(6 + 64));
    return concatBytes(unsigned, keyOf(input).sign('weave-net 3 roster', unsigned));
  };
  const newer = decodeMembershipList(extended(encodeUtf8('more')));
  assert.deepEqual(newer.members, decodeMembershipList(fromHex(output.roster)).members);
  assert.deepEqual(newer.bytes, extended(encodeUtf8('more')));
  assert.notEqual(newer.id, output.id);
  assert.throws(() => decodeMembershipList(extended(new Uint8Array(4097))), {
    code: 'roster-invalid',
  });
});
