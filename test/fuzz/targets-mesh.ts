/** Fuzzes gob decoding, control messages, handshakes and the session state machine. */
import { ByteReader, concatBytes, encodeUtf8 } from '../../lib/core/bytes.ts';
import type { X25519KeyPair } from '../../lib/core/crypto/nacl.ts';
import { NOISE_KK_PATTERN, NOISE_XX_PATTERN, NoiseHandshake } from '../../lib/core/crypto/noise.ts';
import { DecodeError, ProtocolError } from '../../lib/core/errors.ts';
import { GobDecoder, gob, type Schema } from '../../lib/core/gob/index.ts';
import { parseIp } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import {
  CONTROL_TAG,
  decodeGossip,
  decodeOverlayControl,
} from '../../mesh/gossip/control-message.ts';
import { createHandshakeCredentials } from '../../mesh/members/handshake-credentials.ts';
import {
  encodeNatCandidates,
  type NatCandidate,
  readNatCandidates,
} from '../../mesh/pair/nat-candidates.ts';
import { decodeFeatures, parseFeatures } from '../../mesh/peer/handshake-features.ts';
import {
  decodePeerNameMessage,
  encodePeerNameMessage,
} from '../../mesh/peer/peer-name-conflict-resolver.ts';
import { decodeLinkCosts } from '../../mesh/topology/link-costs.ts';
import { ConnectionRig } from '../sim/world/connection-rig.ts';
import { SeededRandom } from '../sim/world/seeded-random.ts';
import { hostKeyOf, networkPassword } from '../support/members.ts';
import { loadVectors } from '../support/vectors.ts';
import type { FuzzTarget } from './target.ts';

interface HandshakeEnd {
  readonly password: string;
  readonly private_key?: string;
  readonly writes_hex: readonly string[];
}
type Handshake = Readonly<Record<'outbound' | 'inbound', HandshakeEnd>>;

const gobCases = loadVectors<{ cases: { hex: string }[]; decoding_attempts: { hex: string }[] }>(
  'gob-values.json',
);
const messages = loadVectors<{ cases: { hex: string; tag: number }[] }>('protocol-messages.json');
const handshakes = loadVectors<{ cases: Handshake[] }>('handshakes.json');

const inner = gob.struct('Inner', { A: gob.string, B: gob.uint64 });
/** Schemas that cover every gob type. Each input is decoded with all of them. */
const SCHEMAS: readonly Schema<unknown>[] = [
  gob.uint64,
  gob.uint16,
  gob.int53,
  gob.string,
  gob.bytes,
  gob.slice(inner),
  gob.map(gob.string, gob.string),
  gob.struct('Outer', {
    Name: gob.string,
    Count: gob.uint32,
    Signed: gob.int32,
    Tags: gob.slice(gob.string),
    In: inner,
    Ptr: gob.optional(inner),
    Table: gob.optional(gob.map(gob.string, gob.uint64)),
    NameByte: gob.bytes,
    UID: gob.uint64,
    X: gob.int64,
    M: gob.pairs(gob.uint64, inner),
  }),
];

function ignoreExpectedErrors(run: () => void): void {
  try {
    run();
  } catch (error) {
    if (!(error instanceof DecodeError || error instanceof ProtocolError)) throw error;
  }
}

function decodeWithEverySchema(input: Uint8Array): void {
  for (const schema of SCHEMAS) {
    ignoreExpectedErrors(() => {
      const decoder = new GobDecoder(input);
      while (!decoder.isAtEnd) decoder.next(schema);
    });
  }
}

function decodeMessage(input: Uint8Array): void {
  const payload = input.subarray(1);
  ignoreExpectedErrors(() => decodeGossip(CONTROL_TAG.gossip, payload));
  ignoreExpectedErrors(() => decodeGossip(CONTROL_TAG.gossipUnicast, payload));
  ignoreExpectedErrors(() => decodeLinkCosts(payload));
  decodeOverlayControl(payload);
}

/**
 * Feeds the input to a session as data from the remote peer. The first byte sets the chunk size.
 */
function runSession(end: HandshakeEnd, outbound: boolean, input: Uint8Array): void {
  const rig = new ConnectionRig({
    outbound,
    ...(end.private_key === undefined ? {} : { privateKey: end.private_key }),
    password: encodeUtf8(end.password),
  }).start();
  const chunkBytes = 1 + (input[0] ?? 0);
  for (let at = 1; at < input.length; at += chunkBytes) {
    rig.nowMs += 10;
    rig.feed(input.subarray(at, at + chunkBytes));
  }
  rig.advanceTo(rig.nowMs + 3_600_000);
  if (rig.connection.state !== 'closed')
    throw new Error('an idle session did not time out within an hour');
}

const sessionTargets = (['outbound', 'inbound'] as const).map((side): FuzzTarget => {
  const other = side === 'outbound' ? 'inbound' : 'outbound';
  const own = handshakes.cases.map((item) => item[side]);
  return {
    name: `session, ${side} end`,
    seeds: handshakes.cases.map((item) =>
      concatBytes(Uint8Array.of(255), Uint8Array.fromHex(item[other].writes_hex.join(''))),
    ),
    // Mutated input cannot produce a valid encrypted session, but it does exercise the plaintext
    // key exchange.
    run: (input) => {
      runSession(own[0]!, side === 'outbound', input);
      runSession(own[1]!, side === 'outbound', input);
    },
  };
});

const PASSWORD = networkPassword(encodeUtf8('open sesame'));
/** Credentials shared by all runs, because deriving them is slower than the code under test. */
const credentials = createHandshakeCredentials(hostKeyOf(1 as PeerName), PASSWORD);
const PRIVATE_KEYS = { outbound: '11'.repeat(32), inbound: '22'.repeat(32) };

const rigWithPassword = (side: 'outbound' | 'inbound'): ConnectionRig =>
  new ConnectionRig({
    outbound: side === 'outbound',
    privateKey: PRIVATE_KEYS[side],
    credentials,
    maxVersion: 3,
  }).start();

/** Targets that feed a mutated protocol 3 handshake to the initiator and to the responder. */
const passwordTargets = (['outbound', 'inbound'] as const).map((side): FuzzTarget => {
  const ends = { outbound: rigWithPassword('outbound'), inbound: rigWithPassword('inbound') };
  const sent: Record<'outbound' | 'inbound', Uint8Array[]> = { outbound: [], inbound: [] };
  const other = side === 'outbound' ? 'inbound' : 'outbound';
  for (let round = 0; round < 4; round++) {
    const writes = {
      outbound: ends.outbound.writes.splice(0),
      inbound: ends.inbound.writes.splice(0),
    };
    sent.outbound.push(...writes.outbound);
    sent.inbound.push(...writes.inbound);
    for (const bytes of writes.outbound) ends.inbound.feed(bytes);
    for (const bytes of writes.inbound) ends.outbound.feed(bytes);
  }
  return {
    name: `password exchange, ${side} end`,
    seeds: [concatBytes(Uint8Array.of(255), ...sent[other])],
    run: (input) => {
      const rig = rigWithPassword(side);
      const chunkBytes = 1 + (input[0] ?? 0);
      for (let at = 1; at < input.length; at += chunkBytes) {
        rig.feed(input.subarray(at, at + chunkBytes));
      }
      rig.advanceTo(3_600_000);
      if (rig.connection.state !== 'closed')
        throw new Error('an idle session did not time out within an hour');
    },
  };
});

const CANDIDATES: readonly NatCandidate[] = ['198.51.100.1', '2001:db8::1'].map((ip, i) => {
  return { ip: parseIp(ip), port: 6783, isObserved: i === 0 };
});

const [ours, theirs] = [1, 2].map((number) => hostKeyOf(number as PeerName).agreementKeyPair) as [
  X25519KeyPair,
  X25519KeyPair,
];
/** Targets that feed a mutated first Noise message to the responder of each handshake pattern. */
const handshakeTargets = [NOISE_XX_PATTERN, NOISE_KK_PATTERN].map((pattern): FuzzTarget => {
  const begin = (initiator: boolean): NoiseHandshake => {
    const [own, other] = initiator ? [ours, theirs] : [theirs, ours];
    const secret = pattern.hasPreknownStaticKeys
      ? { remoteStatic: other.publicKey }
      : { psks: [new Uint8Array(32)] };
    const options = {
      isInitiator: initiator,
      prologue: new Uint8Array(0),
      localStatic: own,
      random: new SeededRandom(1),
    };
    return new NoiseHandshake(pattern, { ...options, ...secret });
  };
  return {
    name: `handshake ${pattern.name}`,
    seeds: [begin(true).write(new Uint8Array(1))],
    run: (input) => ignoreExpectedErrors(() => begin(false).read(input)),
  };
});

const proof = new Uint8Array(64);
const claim = { name: 1 as PeerName, uid: 2n ** 63n, namePriorityMs: 1000 };

export const targets: FuzzTarget[] = [
  {
    name: 'gob',
    seeds: [...gobCases.cases, ...gobCases.decoding_attempts].map((item) =>
      Uint8Array.fromHex(item.hex),
    ),
    run: decodeWithEverySchema,
  },
  {
    name: 'control message',
    seeds: messages.cases.map((item) => Uint8Array.fromHex(item.hex)),
    run: decodeMessage,
  },
  {
    name: 'feature map',
    seeds: gobCases.cases
      .filter((item) => item.hex.startsWith('0eff8104'))
      .map((item) => Uint8Array.fromHex(item.hex)),
    run: (input) => ignoreExpectedErrors(() => parseFeatures(decodeFeatures(input))),
  },
  {
    name: 'message about a peer name',
    seeds: (['question', 'kept', 'released'] as const).map((kind) =>
      encodePeerNameMessage({ ...claim, kind, about: 7n, proof, nickname: 'web1' }),
    ),
    run: (input) => ignoreExpectedErrors(() => decodePeerNameMessage(input)),
  },
  {
    name: 'where a host may be reached',
    seeds: [encodeNatCandidates(CANDIDATES)],
    run: (input) => ignoreExpectedErrors(() => readNatCandidates(new ByteReader(input))),
  },
  ...sessionTargets,
  ...passwordTargets,
  ...handshakeTargets,
];
