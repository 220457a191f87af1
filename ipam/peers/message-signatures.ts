/**
 * Signs and verifies IPAM messages, so that no host can impersonate another. A range claim (a
 * peer's list of its own address ranges) is signed once per version. A handshake message is signed
 * separately for each recipient.
 *
 * The signed bytes are not transmitted, because the receiver can rebuild them from the message.
 * They have the following layout, in which `signer` and `receiver` are 6-byte peer names and
 * integers are big-endian:
 *
 *   range claim   signer ‖ uid u64 ‖ version u64 ‖ ring ID u64 ‖ ranges
 *   each range    first address u32 ‖ last address u32
 *   handshake     signer ‖ receiver ‖ the message bytes after the signature
 */
import { ByteWriter } from '../../lib/core/bytes.ts';
import { isSignedBy } from '../../lib/core/crypto/host-key.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import type { IpamDeps } from '../allocator-types.ts';
import {
  HANDSHAKE_SIGNATURE_OFFSETS,
  type RangeClaim,
  type SignedRangeClaim,
} from './message-codec.ts';

/**
 * Token bucket that limits signature verifications to 1,000 per second. It allows a burst of
 * 10,000, which is needed when many hosts start at the same time.
 */
const CHECKS = { capacity: 10_000, refillMs: 1 } as const;
const NOTHING = new Uint8Array(0);

/** The domain-separation label and the content that a signature covers. */
type SignedContent = readonly [label: string, content: Uint8Array];

export type IpamSignaturesDeps = Pick<IpamDeps, 'keys' | 'verifySignature'>;

export class IpamSignatures {
  readonly #localPeer: PeerName;
  readonly #deps: IpamSignaturesDeps;
  readonly #verificationLimiter = new TokenBucket(CHECKS, 0);
  #lastSignedClaim: { readonly claim: RangeClaim; readonly signed: SignedRangeClaim } | null = null;

  constructor(localPeer: PeerName, deps: IpamSignaturesDeps) {
    this.#localPeer = localPeer;
    this.#deps = deps;
  }

  /**
   * Returns whether the peer has a host key, which means that it is a v3 peer and signs its
   * messages.
   */
  hasKey(peer: PeerName): boolean {
    return (this.#deps.keys?.keyOf(peer) ?? null) !== null;
  }

  /**
   * Signs this peer's list of owned address ranges. The signature is cached until the list changes.
   */
  signClaim(claim: RangeClaim): SignedRangeClaim {
    if (this.#lastSignedClaim?.claim !== claim) {
      const signature = this.#sign(claimStatement(this.#localPeer, claim));
      this.#lastSignedClaim = { claim, signed: { ...claim, signature } };
    }
    return this.#lastSignedClaim.signed;
  }

  verifyClaim(signer: PeerName, claim: SignedRangeClaim, nowMs: number): boolean {
    return this.#isSigned(signer, claimStatement(signer, claim), claim.signature, nowMs);
  }

  /** Signs an encoded handshake for the peer `to`, and writes the signature into `payload`. */
  signHandshake(to: PeerName, payload: Uint8Array): void {
    const statement = handshakeStatement(this.#localPeer, to, payload);
    payload.set(this.#sign(statement), HANDSHAKE_SIGNATURE_OFFSETS.start);
  }

  verifyHandshake(signer: PeerName, payload: Uint8Array, nowMs: number): boolean {
    const signature = payload.subarray(
      HANDSHAKE_SIGNATURE_OFFSETS.start,
      HANDSHAKE_SIGNATURE_OFFSETS.end,
    );
    const statement = handshakeStatement(signer, this.#localPeer, payload);
    return this.#isSigned(signer, statement, signature, nowMs);
  }

  #sign(statement: SignedContent): Uint8Array {
    return this.#deps.keys?.hostKey.sign(...statement) ?? NOTHING;
  }

  /**
   * Returns whether the signature is valid. Returns false without verifying it if the rate limit is
   * exceeded or the signer's key is not known yet.
   */
  #isSigned(
    signer: PeerName,
    statement: SignedContent,
    signature: Uint8Array,
    nowMs: number,
  ): boolean {
    const { keys, verifySignature = isSignedBy } = this.#deps;
    if (!keys) return true;
    const key = keys.keyOf(signer);
    if (key === null || !this.#verificationLimiter.tryTake(nowMs)) return false;
    return verifySignature(key, signature, ...statement);
  }
}

function claimStatement(signer: PeerName, { uid, version, ring, owns }: RangeClaim): SignedContent {
  const content = new ByteWriter().u48be(signer).u64be(uid).u64be(version).u64be(ring);
  for (const { start, end } of owns) content.u32be(start).u32be(end - 1);
  return ['weave-net 3 range claim', content.finish()];
}

function handshakeStatement(signer: PeerName, to: PeerName, payload: Uint8Array): SignedContent {
  const content = new ByteWriter(payload.length).u48be(signer).u48be(to);
  return [
    'weave-net 3 range handshake',
    content.bytes(payload.subarray(HANDSHAKE_SIGNATURE_OFFSETS.end)).finish(),
  ];
}
