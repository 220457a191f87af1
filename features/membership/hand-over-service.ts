/**
 * Hands a network over from its founder to its successor, the admin that joined with a hand-over
 * token. The successor rotates the password, so the network has an admin at every moment, and the
 * founder never sees the new password. Source: spec/protocol.md 12.2.
 */
import { createHash } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import type { HandOverReply, HandOverRequest } from '../../lib/api/join/join-endpoints.ts';
import { ByteReader, concatBytes, equalBytes } from '../../lib/core/bytes.ts';
import { computeHostId, isSignedBy } from '../../lib/core/crypto/host-key.ts';
import { errorFields, RequestError } from '../../lib/core/errors.ts';
import { RateLimitedLog } from '../../lib/core/log.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import type { GossipSender } from '../../mesh/gossip/gossip-channel.ts';
import { prepareUnattendedRotation } from '../../mesh/members/member-change.ts';
import type { MemberSummary } from '../../mesh/members/membership-types.ts';
import { findOtherAdmin } from './hand-over-conditions.ts';
import type { MemberChangeContext } from './member-change-plan.ts';

const Kind = { query: 0, ready: 1, released: 2 } as const;
const NONCE_BYTES = 8;
const SIGNATURE_BYTES = 64;
const SIGNATURE_LABEL = 'weave-net 3 hand-over';
const POLL_MS = 100;
const TIMEOUT_MS = 15_000;
/** Any member can forge a query, so the signatures and records that queries cause are limited. */
const REPLY_RATE = { capacity: 20, refillMs: POLL_MS / 2 } as const;
const GRANT_RATE = { capacity: 16, refillMs: 60_000 } as const;

/** The successor's wait for the founder. */
interface Attempt {
  readonly founder: MemberSummary;
  readonly nonce: Uint8Array;
  /** The latest reply of the founder, and what it vouches for (see `#subjectOf`). */
  reply: { readonly kind: number; readonly subject: Uint8Array } | null;
}

export class HandOverService {
  readonly #context: MemberChangeContext;
  readonly #sender: GossipSender;
  readonly #log: RateLimitedLog;
  readonly #replyLimiter: TokenBucket;
  readonly #grantLimiter: TokenBucket;
  #attempt: Attempt | null = null;
  /** The nonce of the attempt for which this founder last granted itself its workloads, in hex. */
  #preparedNonce = '';

  constructor(context: MemberChangeContext) {
    const { env, mesh } = context;
    this.#context = context;
    this.#log = new RateLimitedLog(env);
    this.#replyLimiter = new TokenBucket(REPLY_RATE, env.clock.nowMs());
    this.#grantLimiter = new TokenBucket(GRANT_RATE, env.clock.nowMs());
    this.#sender = mesh.registerChannel({
      name: 'hand-over',
      onGossipUnicast: (payload, source) => this.#handleMessage(payload, source),
    });
  }

  /**
   * Performs the steps of a hand-over that are still missing, and returns once the founder has
   * confirmed. The password is rotated only while the token's CA key is current, so a token never
   * demotes a host twice.
   * @throws {RequestError} With code `not-admin`, `hand-over-refused` or `hand-over-unconfirmed`.
   */
  async complete({ issuer, caKey }: HandOverRequest): Promise<HandOverReply> {
    const { members, store, env, authority } = this.#context;
    authority.assertAdmin();
    const founder = members
      .list()
      .find(({ name, publicKey }) => computeHostId(name, publicKey).toHex() === issuer);
    const isPending = caKey === members.caKey || store.state.unconfirmedHandOver === caKey;
    if (!isPending || founder === undefined) return { demoted: null };
    // The operator has made the founder an admin again.
    if (caKey !== members.caKey && founder.isAdmin) return { demoted: null };
    // A repeated command shares the attempt of an interrupted one, whose request may still run.
    const attempt: Attempt =
      this.#attempt?.founder.keyId === founder.keyId
        ? this.#attempt
        : { founder, nonce: env.random.bytes(NONCE_BYTES), reply: null };
    this.#attempt = attempt;
    try {
      store.update({ unconfirmedHandOver: caKey });
      await store.commit();
      const deadlineMs = env.clock.nowMs() + TIMEOUT_MS;
      while (!this.#advance(attempt, caKey)) {
        if (env.clock.nowMs() > deadlineMs) throw this.#explainTimeout(founder, caKey);
        this.#sender.unicast(founder.name, Uint8Array.of(Kind.query, ...attempt.nonce));
        await sleep(POLL_MS);
      }
    } finally {
      if (this.#attempt === attempt) this.#attempt = null;
    }
    store.update({ unconfirmedHandOver: null });
    return { demoted: authority.nicknameOf(founder.name) };
  }

  /** Rotates the password if the founder is ready, and returns whether it has confirmed. */
  #advance({ founder, reply }: Attempt, caKey: string): boolean {
    const { members, authority, passwordStorage } = this.#context;
    authority.assertAdmin();
    const hasReplied = (kind: number): boolean =>
      reply?.kind === kind && equalBytes(reply.subject, this.#subjectOf(kind));
    if (caKey !== members.caKey) return hasReplied(Kind.released);
    const obstacle = findOtherAdmin(this.#context, founder.name);
    if (obstacle !== null) {
      const text = `this host has joined as an admin, but the network was not handed over, because ${obstacle}. To make this host the only admin, run 'weave password rotate'`;
      throw new RequestError('hand-over-refused', text, 409);
    }
    if (!hasReplied(Kind.ready)) return false;
    const password = members.generatePassword();
    passwordStorage.commitRotation(prepareUnattendedRotation(this.#context, password, [], founder));
    return false;
  }

  #explainTimeout({ name }: MemberSummary, caKey: string): RequestError {
    const { members, authority } = this.#context;
    const founder = authority.nicknameOf(name);
    const state =
      caKey === members.caKey
        ? `${founder} has not answered, and is still an admin`
        : `${founder} has not confirmed that it has deleted its password`;
    const text = `the hand-over is not finished: ${state}. Check 'weave status' on that host, then repeat this command, which needs no new token`;
    return new RequestError('hand-over-unconfirmed', text, 409);
  }

  /**
   * Returns what a reply vouches for. `ready` has a digest of all records, because the snapshot
   * drops whatever the successor has not received. `released` has the new CA key.
   */
  #subjectOf(kind: number): Uint8Array {
    const { caKey, store } = this.#context.members;
    if (kind === Kind.released) return Uint8Array.fromHex(caKey);
    const ids = [...store.records.keys()].sort();
    return createHash('sha256')
      .update(Uint8Array.fromHex(ids.join('')))
      .digest();
  }

  /** @throws {DecodeError} If the message is truncated. */
  #handleMessage(payload: Uint8Array, source: PeerName): void {
    const { clock } = this.#context.env;
    const reader = new ByteReader(payload);
    const kind = reader.u8();
    const nonce = reader.bytes(NONCE_BYTES).slice();
    if (kind === Kind.query) {
      this.#answer(nonce, source).catch((error: unknown) => {
        const text = 'failed to hand the network over';
        this.#log.warn('hand-over', text, errorFields(error), clock.nowMs());
      });
      return;
    }
    const attempt = this.#attempt;
    if (attempt === null || !equalBytes(nonce, attempt.nonce)) return;
    const subject = reader.bytes(32).slice();
    const signed = concatBytes(Uint8Array.of(kind), nonce, subject);
    const signature = reader.bytes(SIGNATURE_BYTES);
    if (isSignedBy(attempt.founder.publicKey, signature, SIGNATURE_LABEL, signed))
      attempt.reply = { kind, subject };
  }

  async #answer(nonce: Uint8Array, source: PeerName): Promise<void> {
    const { members, membershipStore, env } = this.#context;
    if (!members.hasAdminCertificate(source) || !this.#replyLimiter.tryTake(env.clock.nowMs()))
      return;
    const kind = members.isAdmin ? Kind.ready : Kind.released;
    if (kind === Kind.ready && !this.#prepare(nonce, source)) return;
    const signed = concatBytes(Uint8Array.of(kind), nonce, this.#subjectOf(kind));
    if (kind === Kind.released) await membershipStore.erasePassword();
    this.#sender.unicast(
      source,
      concatBytes(signed, members.hostKey.sign(SIGNATURE_LABEL, signed)),
    );
  }

  /**
   * Grants this founder what it runs, once for each attempt, because it may have started workloads
   * since an interrupted one. Returns whether the successor may rotate.
   */
  #prepare(nonce: Uint8Array, successor: PeerName): boolean {
    const { members, facts, joinTokens, env, isReady } = this.#context;
    if (!isReady() || !joinTokens.isSuccessor(successor)) return false;
    if (nonce.toHex() === this.#preparedNonce) return true;
    if (!this.#grantLimiter.tryTake(env.clock.nowMs())) return false;
    members.setPolicies(facts.ownGrants.value);
    this.#preparedNonce = nonce.toHex();
    return true;
  }
}
