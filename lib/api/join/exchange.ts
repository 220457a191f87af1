/**
 * Implements the exchange in which a new host joins the network with a token. It runs on the mesh
 * port. The two sides perform a Noise handshake (lib/core/crypto/noise.ts) with a pre-shared key
 * derived from the token's secret. The router then sends a certificate and the network's settings.
 *
 * The four messages are listed below by sender. `‖` denotes concatenation.
 *
 *   host     "wjoin" ‖ version (1 byte, always 3) ‖ token ID (8) ‖ issuer ID (16) ‖ Noise hello
 *   router   "wjoin" ‖ status (1 byte) ‖ identity
 *   host     identity
 *   router   status (1 byte) ‖ encrypted JSON of `NetworkSecrets`
 *
 * The hello, the identities and the JSON each have a 16-bit big-endian length prefix. An identity
 * is a Noise message that carries a 32-byte signing key and a 6-byte peer name. A non-zero status
 * is a rejection code and ends the exchange. The token also identifies the issuing router's key, so
 * an attacker who has read the token cannot impersonate the network.
 *
 * The payload of the hello is the name that the host asks for.
 *
 * If the joining host's router is running, its identity is followed by an 8-byte network tag, which
 * is derived from its current pre-shared key and the token ID. A final byte with the value 1 says
 * that the host's key has had an ephemeral certificate. A host that returns automatically after an
 * expiry sends the value 2 instead, followed by its former key's signature of the new key
 * (64 bytes) and the trust record that certified the former key.
 *
 * The router first sends its usual peer greeting ("weave" and two bytes), which the host skips.
 */

import { concatBytes, decodeUtf8, encodeUtf8, equalBytes } from '../../core/bytes.ts';
import { deriveKey } from '../../core/crypto/cpace.ts';
import {
  computeHostId,
  type HostKey,
  SIGNATURE_BYTES,
  SIGNING_KEY_BYTES,
} from '../../core/crypto/host-key.ts';
import { KeyDerivationLabel, NOISE_XX_PATTERN, NoiseHandshake } from '../../core/crypto/noise.ts';
import { HOST_ID_BYTES } from '../../core/crypto/sizes.ts';
import { toDnsLabel } from '../../core/domain-name.ts';
import { DecodeError, ProtocolError } from '../../core/errors.ts';
import {
  type PeerName,
  peerNameFromBytes,
  peerNameToBytes,
  UNKNOWN_PEER,
} from '../../core/peer-name.ts';
import type { Random } from '../../core/random.ts';
import { isSafeWord } from '../../core/untrusted-text.ts';
import type { NetworkWideOptions } from './join-endpoints.ts';
import { type JoinToken, TOKEN_ID_BYTES } from './token.ts';

/** The first bytes sent by a joining host. */
export const JOIN_GREETING = encodeUtf8('wjoin');
const VERSION = 3;
const ISSUER_OFFSET = JOIN_GREETING.length + 1 + TOKEN_ID_BYTES;
const PEER_GREETING = encodeUtf8('weave');
const PEER_VERSIONS_BYTES = 2;
const NAME_BYTES = 6;
const MAX_NICKNAME_BYTES = 63;
const NETWORK_TAG_BYTES = 8;
const EMPTY = new Uint8Array(0);
const EPHEMERAL_KEY = Uint8Array.of(1);
const RETURNING_HOST = 2;
/** The label with which an expired key signs the public key that succeeds it. */
export const SUCCESSOR_KEY_LABEL = 'weave-net 3 successor key';

/** Wire codes for the reasons why a join is rejected. `REFUSAL_TEXTS` has the messages. */
export const JoinRejectionCode = {
  unknownToken: 1,
  expired: 2,
  usedUp: 3,
  version: 4,
  passwordChanged: 5,
  unsaved: 6,
  keyRevoked: 7,
  nameHeld: 8,
  otherNetwork: 9,
  membershipFull: 10,
  certificateUnsaved: 11,
  replacedHostRunning: 12,
  legacyNameHeld: 13,
  revoked: 14,
  removed: 15,
  issuerOffline: 16,
} as const;
export type JoinRejectionCode = (typeof JoinRejectionCode)[keyof typeof JoinRejectionCode];

const REFUSAL_TEXTS: Readonly<Record<number, string>> = {
  [JoinRejectionCode.unknownToken]:
    "the token is unknown: it was copied incorrectly, or no current admin of this network issued it; get a new token from 'weave join-token'",
  [JoinRejectionCode.issuerOffline]:
    "the admin that issued the token is not connected; start it, or run 'weave doctor' there, and then repeat this command",
  [JoinRejectionCode.expired]:
    "the token has expired, or the clock on the issuing host is wrong; get a new token from 'weave join-token'",
  [JoinRejectionCode.usedUp]:
    "the token has already been used as often as it allows; get a new token from 'weave join-token'. On the issuing host, 'weave join-token list' shows which hosts used it",
  [JoinRejectionCode.version]: 'the router runs an incompatible version of Weave Net',
  [JoinRejectionCode.passwordChanged]:
    "the token is no longer valid because the network password has changed; get a new token from 'weave join-token'",
  [JoinRejectionCode.revoked]:
    "the token is no longer valid because an admin revoked it, removed a host that had joined with it, or let another host join in its place; get a new token from 'weave join-token'",
  [JoinRejectionCode.removed]:
    "this host cannot return automatically, because an admin has removed it; get a new token from 'weave join-token'",
  [JoinRejectionCode.unsaved]:
    'the router failed to save the usage count of the token; check whether its disk is full. The token is still valid',
  [JoinRejectionCode.keyRevoked]: "this host's key has been revoked",
  [JoinRejectionCode.nameHeld]: "another member of the network has this host's peer name",
  [JoinRejectionCode.otherNetwork]:
    "Weave Net is already running on this host in another network; run 'weave stop' first. The token is still valid",
  [JoinRejectionCode.membershipFull]:
    "the network cannot take more members; see the router's log on the issuing host. The token is still valid",
  [JoinRejectionCode.certificateUnsaved]:
    'the router failed to save the certificate; check whether its disk is full, then try again with a new token',
  [JoinRejectionCode.replacedHostRunning]:
    "the host that this token replaces is still connected; run 'weave stop' on it, and try again. The token is still valid",
  [JoinRejectionCode.legacyNameHeld]:
    "this host's peer name belongs to a Weave Net 2 host; if this is that host, use a token from 'weave join-token --replace HOST', and otherwise choose another --name",
};

/**
 * The error codes of the rejections after which a host can try again with another identity. The
 * router repeats such a code in an encrypted message, so that it cannot be forged.
 */
const RETRYABLE_ERROR_CODES: Readonly<Record<number, string>> = {
  [JoinRejectionCode.keyRevoked]: 'join-key-revoked',
  [JoinRejectionCode.nameHeld]: 'join-name-held',
};

/** The key and peer name that each side presents during the exchange. */
export interface JoinIdentity {
  readonly hostKey: HostKey;
  readonly name: PeerName;
}

export interface JoiningIdentity extends JoinIdentity {
  /** The name that this host asks to have in its certificate. */
  readonly nickname?: string | undefined;
  /**
   * The network that the joining host is already in, identified by its pre-shared key. This field
   * is set only when a running router rejoins its network.
   */
  readonly runningNetwork?: { readonly psk: Uint8Array } | undefined;
  /** Whether the key has had an ephemeral certificate, which may have expired since. */
  readonly hasEphemeralKey?: boolean | undefined;
  /** The expired key and the trust record that certified it, if this host returns automatically. */
  readonly former?: { readonly hostKey: HostKey; readonly certificate: Uint8Array } | undefined;
}

/** A joining host that has proved possession of the token and of its own private key. */
export interface JoiningHost {
  readonly name: PeerName;
  readonly publicKey: Uint8Array;
  /** The result of `computeNetworkTag` if the host's router is running, and otherwise null. */
  readonly networkTag: Uint8Array | null;
  readonly hasEphemeralKey: boolean;
  /** The unverified proof of a host that returns automatically after an expiry. */
  readonly former?: { readonly signature: Uint8Array; readonly certificate: Uint8Array };
  /** The host name that the host asks for, as a DNS label. It is empty if the host sent none. */
  readonly nickname: string;
}

/** Returns a value that shows whether two hosts have the same pre-shared key. */
export const computeNetworkTag = (psk: Uint8Array, tokenId: Uint8Array): Uint8Array =>
  deriveKey(psk, KeyDerivationLabel.joinNetworkTag, tokenId).slice(0, NETWORK_TAG_BYTES);

/** The keys and settings that a host needs to join the network. Never log this. */
export interface NetworkSecrets {
  /**
   * The host's certificate and the network's keys, or null if the network is unencrypted. The
   * fields are described in `JoinGrant` (mesh/members/membership-types.ts).
   */
  readonly grant: {
    readonly psk: string;
    readonly caKey: string;
    readonly certificate: string;
    readonly password: string | null;
  } | null;
  /** Whether the token was issued for more than one host. */
  readonly isReusable: boolean;
  /**
   * The router's command-line options that must have the same value on all hosts, such as the
   * allocation range.
   */
  readonly options: NetworkWideOptions;
}

export interface JoinTokenIssuer {
  readonly identity: JoinIdentity;
  /** Looks up a token by ID. Returns its secret, or the reason for rejecting it. */
  readonly findTokenSecret: (id: Uint8Array) => Uint8Array | JoinRejectionCode;
  /** Admits or rejects a host. Each admission consumes one use of the token. */
  readonly admitHost: (id: Uint8Array, host: JoiningHost) => NetworkSecrets | JoinRejectionCode;
}

/**
 * One side of the join exchange, written as a generator. It yields a number to wait for that many
 * bytes from the other side, or yields a byte array to send it.
 */
type Steps<T> = Generator<number | Uint8Array, T, Uint8Array>;

/** Drives one side of the join exchange without doing any I/O. */
export class JoinExchange<T> {
  /** The outcome, or null while the exchange is in progress. */
  result: T | null = null;
  readonly #steps: Steps<T>;
  #neededBytes = 0;
  /**
   * The received bytes that have not been processed yet. The buffer only grows until the next
   * message is complete, and a message is at most 64 KiB.
   */
  #input: Uint8Array = new Uint8Array(0);

  constructor(steps: Steps<T>) {
    this.#steps = steps;
  }

  /**
   * Processes bytes received from the other side, and returns the bytes to send in reply. The
   * result may be empty.
   * @param chunk The received bytes. The joining host omits this argument in its first call,
   *   because it sends the first message.
   * @throws {ProtocolError} `join-refused`, `join-key-revoked`, `join-name-held`,
   *   `join-issuer-offline`, `join-unsupported`, `join-tampered` or `join-impostor`.
   *   These are only thrown on the joining host.
   */
  handleBytes(chunk: Uint8Array = new Uint8Array(0)): Uint8Array {
    this.#input = concatBytes(this.#input, chunk);
    const output: Uint8Array[] = [];
    while (this.result === null && this.#input.length >= this.#neededBytes) {
      const { done, value } = this.#steps.next(this.#input.slice(0, this.#neededBytes));
      this.#input = this.#input.slice(this.#neededBytes);
      this.#neededBytes = 0;
      if (done === true) this.result = value;
      else if (typeof value === 'number') this.#neededBytes = value;
      else output.push(value);
    }
    return concatBytes(...output);
  }
}

/** Reads the issuer's host ID from the start of a request. Returns null if more bytes are needed. */
export function readIssuerId(request: Uint8Array): Uint8Array | null {
  const id = request.subarray(ISSUER_OFFSET, ISSUER_OFFSET + HOST_ID_BYTES);
  return id.length === HOST_ID_BYTES ? id : null;
}

export type JoinOutcome = 'joined' | 'refused';

/** Runs the router's side of the exchange. The caller closes the connection afterwards. */
export function* runJoinResponder(issuer: JoinTokenIssuer, random: Random): Steps<JoinOutcome> {
  try {
    return yield* admitHost(issuer, random);
  } catch (error) {
    // A DecodeError means that the joining host knows the token's secret but sent an invalid public
    // key.
    const isInvalid = error instanceof DecodeError;
    if (!isInvalid && !(error instanceof JoinRejectedError)) throw error;
    yield Uint8Array.of(isInvalid ? JoinRejectionCode.unknownToken : error.reason);
    return 'refused';
  }
}

class JoinRejectedError extends Error {
  readonly reason: JoinRejectionCode;

  constructor(reason: JoinRejectionCode) {
    super();
    this.reason = reason;
  }
}

/**
 * Returns `value` if it is a successful result. Throws `Refused` if it is a rejection code, or if
 * it is null, which means that authentication failed.
 */
function unlessRefused<T>(value: T | JoinRejectionCode | null): T {
  if (value === null) throw new JoinRejectedError(JoinRejectionCode.unknownToken);
  if (typeof value === 'number') throw new JoinRejectedError(value as JoinRejectionCode);
  return value as T;
}

function* admitHost(issuer: JoinTokenIssuer, random: Random): Steps<JoinOutcome> {
  const [version] = (yield JOIN_GREETING.length + 1).subarray(JOIN_GREETING.length);
  yield JOIN_GREETING;
  if (version !== VERSION) throw new JoinRejectedError(JoinRejectionCode.version);
  const id = yield TOKEN_ID_BYTES;
  // Skip the issuer's ID, which only serves to route the request.
  yield HOST_ID_BYTES;
  const noise = startNoise(
    issuer.identity,
    id,
    unlessRefused(issuer.findTokenSecret(id)),
    false,
    random,
  );
  const hello = unlessRefused(readMessage(noise, yield* takeMessage()));
  const nickname = toDnsLabel(decodeUtf8(hello.subarray(0, MAX_NICKNAME_BYTES))) ?? '';
  yield concatBytes(STATUS_OK, frame(noise.write(encodeIdentity(issuer.identity))));
  const host = unlessRefused(readIdentity(noise, yield* takeMessage()));
  const result = issuer.admitHost(id, { ...host, nickname });
  if (typeof result === 'number' && result in RETRYABLE_ERROR_CODES) {
    const status = Uint8Array.of(result);
    yield concatBytes(status, frame(noise.split().sealer.seal(status)));
    return 'refused';
  }
  const secrets = unlessRefused(result);
  yield concatBytes(
    STATUS_OK,
    frame(noise.split().sealer.seal(encodeUtf8(JSON.stringify(secrets)))),
  );
  return 'joined';
}

/** Runs the joining host's side of the exchange. */
export function* runJoinInitiator(
  { id, secret, issuer }: JoinToken,
  identity: JoiningIdentity,
  random: Random,
): Steps<NetworkSecrets> {
  const noise = startNoise(identity, id, secret, true, random);
  const hello = frame(noise.write(encodeUtf8(toDnsLabel(identity.nickname ?? '') ?? '')));
  yield concatBytes(JOIN_GREETING, Uint8Array.of(VERSION), id, issuer, hello);
  let greeting = yield JOIN_GREETING.length;
  if (equalBytes(greeting, PEER_GREETING)) {
    yield PEER_VERSIONS_BYTES;
    greeting = yield JOIN_GREETING.length;
  }
  if (!equalBytes(greeting, JOIN_GREETING)) throw unsupported();
  expectStatusOk(yield 1);
  const router = readIdentity(noise, yield* takeMessage());
  if (router === null) throw tampered();
  if (!equalBytes(computeHostId(router.name, router.publicKey), issuer)) throw impostor();

  const { runningNetwork } = identity;
  const tag = runningNetwork === undefined ? EMPTY : computeNetworkTag(runningNetwork.psk, id);
  yield frame(noise.write(concatBytes(encodeIdentity(identity), tag, encodeMark(identity))));
  const status = yield 1;
  const retryCode = RETRYABLE_ERROR_CODES[status[0] ?? 0];
  if (retryCode === undefined) expectStatusOk(status);
  const text = noise.split().opener.open(yield* takeMessage());
  if (text === null) throw tampered();
  if (retryCode !== undefined && !equalBytes(text, status)) throw tampered();
  expectStatusOk(status, retryCode);
  return decodeNetworkSecrets(text);
}

const isWord = (value: unknown): boolean => typeof value === 'string' && isSafeWord(value, 255);
const isHex = (value: unknown): boolean => typeof value === 'string' && /^[\da-f]+$/.test(value);

/**
 * Decodes the router's final message. The options become part of a command that `weave join` may
 * print, so each name and value must be a single word.
 * @throws {ProtocolError} `join-reply-invalid`
 */
export function decodeNetworkSecrets(bytes: Uint8Array): NetworkSecrets {
  try {
    const secrets = JSON.parse(decodeUtf8(bytes)) as NetworkSecrets;
    const { grant, options } = secrets;
    const isGrantValid =
      grant === null ||
      ([grant.psk, grant.caKey, grant.certificate].every(isHex) &&
        (grant.password === null || typeof grant.password === 'string'));
    if (isGrantValid && Object.entries(options).flat().every(isWord)) return secrets;
  } catch {
    // Discard the error, because JSON.parse quotes its input, which contains the network's keys.
  }
  throw new ProtocolError(
    'join-reply-invalid',
    'the router sent malformed network settings; check that both hosts run the same version of Weave Net',
  );
}

const STATUS_OK = Uint8Array.of(0);

/**
 * Checks the router's status byte.
 * @throws {ProtocolError} If the byte is not zero.
 */
function expectStatusOk([reason = 0]: Uint8Array, code = 'join-refused'): void {
  if (reason === 0) return;
  const text = REFUSAL_TEXTS[reason] ?? `the router sent unknown rejection code ${reason}`;
  throw new ProtocolError(
    reason === JoinRejectionCode.issuerOffline ? 'join-issuer-offline' : code,
    text,
  );
}

function startNoise(
  { hostKey }: JoinIdentity,
  id: Uint8Array,
  secret: Uint8Array,
  isInitiator: boolean,
  random: Random,
): NoiseHandshake {
  return new NoiseHandshake(NOISE_XX_PATTERN, {
    isInitiator,
    prologue: concatBytes(JOIN_GREETING, Uint8Array.of(VERSION), id),
    localStatic: hostKey.agreementKeyPair,
    psks: [deriveKey(secret, KeyDerivationLabel.join)],
    random,
  });
}

const frame = (message: Uint8Array): Uint8Array =>
  concatBytes(Uint8Array.of(message.length >> 8, message.length & 0xff), message);

function* takeMessage(): Steps<Uint8Array> {
  const [high = 0, low = 0] = yield 2;
  return yield high * 256 + low;
}

const encodeIdentity = ({ hostKey, name }: JoinIdentity): Uint8Array =>
  concatBytes(hostKey.publicKey.subarray(0, SIGNING_KEY_BYTES), peerNameToBytes(name));

function encodeMark({ hostKey, hasEphemeralKey, former }: JoiningIdentity): Uint8Array {
  if (former === undefined) return hasEphemeralKey ? EPHEMERAL_KEY : EMPTY;
  const signature = former.hostKey.sign(SUCCESSOR_KEY_LABEL, hostKey.publicKey);
  return concatBytes(Uint8Array.of(RETURNING_HOST), signature, former.certificate);
}

/** Decrypts a handshake message. Returns null if authentication fails. */
function readMessage(noise: NoiseHandshake, message: Uint8Array): Uint8Array | null {
  try {
    return noise.read(message);
  } catch (error) {
    if (error instanceof DecodeError) return null;
    throw error;
  }
}

function readIdentity(
  noise: NoiseHandshake,
  message: Uint8Array,
): Omit<JoiningHost, 'nickname'> | null {
  const content = readMessage(noise, message);
  const tagOffset = SIGNING_KEY_BYTES + NAME_BYTES;
  if (content === null || content.length < tagOffset) return null;
  const tagEnd = tagOffset + NETWORK_TAG_BYTES;
  const hasTag = content.length >= tagEnd;
  const mark = content.subarray(hasTag ? tagEnd : tagOffset);
  const hasEphemeralKey = equalBytes(mark, EPHEMERAL_KEY);
  const isReturning = mark[0] === RETURNING_HOST;
  if (mark.length > 0 && !hasEphemeralKey && !isReturning) return null;
  const name = peerNameFromBytes(content.slice(SIGNING_KEY_BYTES, tagOffset));
  if (name === UNKNOWN_PEER) return null;
  const publicKey = concatBytes(content.subarray(0, SIGNING_KEY_BYTES), noise.remoteStaticKey);
  const networkTag = hasTag ? content.slice(tagOffset, tagEnd) : null;
  const signatureEnd = 1 + SIGNATURE_BYTES;
  const former = { signature: mark.slice(1, signatureEnd), certificate: mark.slice(signatureEnd) };
  return { name, publicKey, networkTag, hasEphemeralKey, ...(isReturning && { former }) };
}

const unsupported = (): ProtocolError =>
  new ProtocolError('join-unsupported', 'the router does not support join tokens');

const tampered = (): ProtocolError =>
  new ProtocolError(
    'join-tampered',
    'token authentication failed; the token was copied incorrectly, or the connection is being intercepted',
  );

const impostor = (): ProtocolError =>
  new ProtocolError(
    'join-impostor',
    "the remote host knows the token's secret but is not the host that issued the token. " +
      'Issue a new token; if this happens again, the connection is being intercepted',
  );
