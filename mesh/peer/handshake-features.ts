/**
 * Builds and parses the feature map, in which a router describes itself during the handshake. All
 * values are strings.
 * Source: spec/weave-net-2/wire-protocol.md 3.5.
 */
import { ProtocolError } from '../../lib/core/errors.ts';
import { GobDecoder, GobEncoder, gob } from '../../lib/core/gob/index.ts';
import { formatCidr, parseCidr } from '../../lib/core/ip.ts';
import {
  formatPeerName,
  type PeerName,
  parsePeerName,
  UNKNOWN_PEER,
} from '../../lib/core/peer-name.ts';
import { parseOrNull, toSafeNickname, toSafeWord } from '../../lib/core/untrusted-text.ts';
import { DIGEST_PROTOCOL_VERSION, DIGEST_SYNC_FEATURE_KEY } from '../gossip/digest-sync.ts';
import {
  FULL_MESH_LIMIT_FEATURE_KEY,
  parseFullMeshLimitHandshakeField,
} from '../topology/link-selector.ts';
import type { PeerIdentity } from '../topology/peer-entry.ts';
import {
  OPEN_CONNECTIONS_FEATURE_KEY,
  parseOpenConnectionsHandshakeField,
} from './detect-stale-connection.ts';
import { CIPHERS_FEATURE_KEY, type Cipher } from './negotiate-cipher.ts';
import {
  NAME_PRIORITY_FEATURE_KEY,
  parseNamePriorityHandshakeField,
} from './peer-name-conflict-resolver.ts';

export interface HandshakeFeatureOptions {
  readonly identity: PeerIdentity;
  /** A random ID, generated for each connection. */
  readonly connectionId: bigint;
  readonly trustsRemote: boolean;
  readonly transportNames: readonly string[];
  /** Accepted data plane ciphers, in order of preference. */
  readonly ciphers: readonly Cipher[];
  /** A router that is limited to protocol 2 announces only what Weave Net 2 does. */
  readonly maxVersion: number;
  /** Additional feature map entries. Routers ignore keys that they do not recognise. */
  readonly extraFeatures: Readonly<Record<string, string>>;
}

export interface ParsedHandshakeFeatures extends PeerIdentity {
  readonly trustsUs: boolean;
  /** The peer's transports. */
  readonly transportNames: readonly string[];
  /** The peer's ciphers, or null if it announced none and only supports NaCl. */
  readonly ciphers: readonly string[] | null;
  /** Whether the peer supports digest comparison. */
  readonly supportsDigestSync: boolean;
  /**
   * The peer's full mesh limit (`--eager`). In networks of up to this many hosts, the peer wants a
   * connection to every host.
   */
  readonly fullMeshLimit: number;
  /**
   * Shortened UIDs of the connections that the peer had open when it dialled this router (see
   * detect-stale-connection.ts). It is null if the peer did not list them.
   */
  readonly openConnectionIds: ReadonlySet<string> | null;
  /**
   * The peer's priority in a peer name collision. The priority is based on uptime (see
   * peer-name-conflict-resolver.ts). It is null if the peer runs Weave Net 2.
   */
  readonly namePriorityMs: number | null;
  /** The IPv6 range of the peer's workloads, such as `fd00::/96`, or null if it has none. */
  readonly ipv6Range: string | null;
  /**
   * The random ID that the peer chose for this connection. It is XORed with this router's ID to
   * form the connection UID, which both ends share.
   */
  readonly connectionId: bigint;
}

export type HandshakeFeatureMap = ReadonlyMap<string, string>;

/**
 * Feature map key for the IPv6 range. Hosts with different ranges cannot reach each other over
 * IPv6.
 */
export const IPV6_RANGE_FEATURE_KEY = 'IPv6Range';
/** Feature map key for the IPv4 allocation range, which must be the same on all hosts. */
export const IPV4_RANGE_FEATURE_KEY = 'IPv4Range';

const PEER_NAME_FLAVOUR = 'mac';
const REQUIRED_KEYS = ['PeerNameFlavour', 'Name', 'NickName', 'UID', 'ConnID'] as const;
const MAX_LIST_WORDS = 64;

const MAX_UINT64 = 2n ** 64n - 1n;
const MAX_SHORT_ID = 0xfffn;
const TRUE_TEXTS: readonly string[] = ['1', 't', 'T', 'TRUE', 'true', 'True'];
const FALSE_TEXTS: readonly string[] = ['0', 'f', 'F', 'FALSE', 'false', 'False'];

const featureMapSchema = gob.map(gob.string, gob.string);

/** Builds the local feature map, with its keys sorted. */
export function buildHandshakeFeatureMap(options: HandshakeFeatureOptions): HandshakeFeatureMap {
  const { identity } = options;
  const features: Record<string, string> = {
    ...options.extraFeatures,
    ConnID: options.connectionId.toString(),
    Name: formatPeerName(identity.name),
    NickName: identity.nickname,
    Overlays: options.transportNames.join(' '),
    PeerNameFlavour: PEER_NAME_FLAVOUR,
    Trusted: String(options.trustsRemote),
    UID: identity.uid.toString(),
  };
  if (identity.shortId !== null) features['ShortID'] = identity.shortId.toString();
  if (options.maxVersion >= 3) {
    features[CIPHERS_FEATURE_KEY] = options.ciphers.join(' ');
    features[DIGEST_SYNC_FEATURE_KEY] = DIGEST_PROTOCOL_VERSION;
  }
  return new Map(Object.entries(features).sort(([a], [b]) => (a < b ? -1 : 1)));
}

export function encodeFeatures(features: HandshakeFeatureMap): Uint8Array {
  return new GobEncoder().encode(featureMapSchema, features).finish();
}

/**
 * Decodes a gob-encoded feature map.
 * @throws {DecodeError} If the encoding is malformed.
 */
export function decodeFeatures(bytes: Uint8Array): HandshakeFeatureMap {
  return new GobDecoder(bytes).next(featureMapSchema);
}

/**
 * Parses and validates a feature map, checking fields in the same order as Weave Net 2.
 * @throws {ProtocolError} For the first invalid field, with a code that starts with `feature-`.
 */
export function parseFeatures(features: HandshakeFeatureMap): ParsedHandshakeFeatures {
  for (const key of REQUIRED_KEYS) {
    if (!features.has(key)) throw new ProtocolError('feature-missing', `field ${key} is missing`);
  }
  const flavour = features.get('PeerNameFlavour');
  if (flavour !== PEER_NAME_FLAVOUR) {
    throw new ProtocolError(
      'feature-flavour',
      `Peer name flavour mismatch (ours: '${PEER_NAME_FLAVOUR}', theirs: '${toSafeWord(flavour ?? '')}')`,
    );
  }
  const name = parseName(features.get('Name') as string);
  const shortIdText = features.get('ShortID');
  const shortId =
    shortIdText === undefined ? null : Number(parseUint('ShortID', shortIdText, MAX_SHORT_ID));
  const trustedText = features.get('Trusted');
  const trustsUs = trustedText === undefined ? false : parseBool('Trusted', trustedText);
  const uid = parseUint('UID', features.get('UID') as string, MAX_UINT64);
  const connectionId = parseUint('ConnID', features.get('ConnID') as string, MAX_UINT64);
  return {
    name,
    nickname: toSafeNickname(features.get('NickName') as string),
    uid,
    shortId,
    trustsUs,
    transportNames: parseWordList(features.get('Overlays')) ?? [],
    ciphers: parseWordList(features.get(CIPHERS_FEATURE_KEY)),
    supportsDigestSync:
      features.get(DIGEST_SYNC_FEATURE_KEY)?.split(' ').includes(DIGEST_PROTOCOL_VERSION) ?? false,
    fullMeshLimit: parseFullMeshLimitHandshakeField(features.get(FULL_MESH_LIMIT_FEATURE_KEY)),
    openConnectionIds: parseOpenConnectionsHandshakeField(
      features.get(OPEN_CONNECTIONS_FEATURE_KEY),
    ),
    namePriorityMs: parseNamePriorityHandshakeField(features.get(NAME_PRIORITY_FEATURE_KEY)),
    ipv6Range: parseRange(features.get(IPV6_RANGE_FEATURE_KEY)),
    connectionId,
  };
}

/** Parses a space-separated list, keeping unknown names. Returns null if the feature is missing. */
const parseWordList = (text: string | undefined): readonly string[] | null =>
  text?.split(' ', MAX_LIST_WORDS).flatMap((word) => toSafeWord(word) || []) ?? null;

/**
 * Compares both ends' address ranges. Returns a description of the mismatch, or null if they are
 * compatible.
 */
export function describeRangeMismatch(
  localFeatures: Readonly<Record<string, string>>,
  peerFeatures: HandshakeFeatureMap,
): string | null {
  for (const key of [IPV4_RANGE_FEATURE_KEY, IPV6_RANGE_FEATURE_KEY]) {
    const localRange = localFeatures[key];
    const peerRange = peerFeatures.get(key);
    if (localRange === undefined || peerRange === undefined || localRange === peerRange) continue;
    return `address range mismatch: ${localRange} on this host, ${toSafeWord(peerRange)} on the peer`;
  }
  return null;
}

/** Normalises a CIDR, or returns null if the text is not a valid CIDR. */
function parseRange(text = ''): string | null {
  try {
    return formatCidr(parseCidr(text));
  } catch {
    return null;
  }
}

function parseName(text: string): PeerName {
  const name = parseOrNull(parsePeerName, text);
  if (name === null) {
    throw new ProtocolError(
      'feature-name',
      `invalid peer name "${toSafeWord(text)}" in the handshake`,
    );
  }
  if (name !== UNKNOWN_PEER) return name;
  // The all-zero name is reserved for addresses and routes that have no owner.
  throw new ProtocolError(
    'feature-name',
    `invalid peer name ${text} in the handshake: the all-zero name is reserved`,
  );
}

/** Parses an unsigned decimal integer. Leading zeros are allowed. */
function parseUint(key: string, text: string, max: bigint): bigint {
  // Limit the number of digits first, because BigInt parsing is slow for long strings.
  const digits = /^0*(\d{1,20})$/.exec(text)?.[1];
  const value = digits === undefined ? null : BigInt(digits);
  if (value === null || value > max) {
    throw new ProtocolError(
      'feature-number',
      `invalid handshake field ${key}: "${toSafeWord(text)}" is not a number from 0 to ${max}`,
    );
  }
  return value;
}

function parseBool(key: string, text: string): boolean {
  if (TRUE_TEXTS.includes(text)) return true;
  if (FALSE_TEXTS.includes(text)) return false;
  throw new ProtocolError(
    'feature-bool',
    `invalid handshake field ${key}: expected true or false, got "${toSafeWord(text)}"`,
  );
}
