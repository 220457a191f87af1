/**
 * Waits until a signed change is in force on every reachable host, for `weave allow`, `weave grant`
 * and `weave route`. Each host answers once it has the change's records and its kernel has their
 * plans. Source: spec/protocol.md 6.6.
 */

import { setTimeout as delay } from 'node:timers/promises';
import * as z from 'zod';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { decodeJson } from '../../../lib/core/schemas.ts';
import type { GossipSender } from '../../../mesh/gossip/gossip-channel.ts';
import { HOST_RECORD_TYPE } from '../../../mesh/records/signed-record.ts';
import type { AccessContext } from '../context.ts';

const TIMEOUT_MS = 5_000;
const POLL_MS = 5;
/** One command signs at most two records, and several commands may run at once. */
const MAX_TRUST_RECORDS = 16;
const MAX_OPEN_QUESTIONS = 64;
/** The host records that such a change alters, and that its command then shows. */
const AFFECTED_TYPES: readonly number[] = [HOST_RECORD_TYPE.routes, HOST_RECORD_TYPE.ruleFault];

const common = { id: z.int(), version: z.int().min(0) };
const messageSchema = z.union([
  z.object({ ...common, records: z.array(z.string().max(128)).max(MAX_TRUST_RECORDS) }),
  z.object({ ...common, isApplied: z.boolean() }),
]);
type Message = z.infer<typeof messageSchema>;

/** @throws {DecodeError} If the payload is neither a question nor an answer. */
export const decodeConfirmationMessage = (payload: Uint8Array): Message =>
  decodeJson(messageSchema, payload, 'confirmation-message');

export class ChangeConfirmer {
  readonly #context: AccessContext;
  readonly #sender: GossipSender;
  /** The IDs of the latest trust records that this host has signed. */
  #signed: readonly string[] = [];
  /** The answers to each open question of this host. */
  readonly #answers = new Map<number, Map<PeerName, { version: number; isApplied: boolean }>>();
  #lastId = 0;
  #openQuestions = 0;

  /** Registers the gossip channel, so the mesh must not have started yet. */
  constructor(context: AccessContext) {
    this.#context = context;
    context.members?.subscribe(({ records, source }) => {
      if (source === 'local')
        this.#signed = [...this.#signed, ...records.map(({ id }) => id)].slice(-MAX_TRUST_RECORDS);
    });
    this.#sender = context.mesh.registerChannel({
      name: 'confirmations',
      onGossipUnicast: (payload, source) => {
        const message = decodeConfirmationMessage(payload);
        if ('isApplied' in message) this.#answers.get(message.id)?.set(source, message);
        else if (this.#openQuestions < MAX_OPEN_QUESTIONS) void this.#answer(source, message);
      },
    });
  }

  /** Returns the reachable hosts that have not confirmed this host's changes so far in time. */
  async confirm(): Promise<PeerName[]> {
    const { mesh, members, localPeer } = this.#context;
    const id = ++this.#lastId;
    const answers = new Map<PeerName, { version: number; isApplied: boolean }>();
    const records = this.#signed.filter((each) => members?.store.records.has(each));
    let pending = mesh
      .listPeers()
      .map(({ name }) => name)
      .filter((host) => host !== localPeer && mesh.records.publishesRecords(host));
    const asked = pending;
    this.#answers.set(id, answers);
    const question = { id, records, version: this.#versionOf(localPeer) };
    for (const host of asked) this.#send(host, question);
    await this.#waitUntil(() => {
      pending = pending.filter(
        (host) =>
          mesh.canReach(host) && this.#versionOf(host) < (answers.get(host)?.version ?? Infinity),
      );
      return pending.length === 0;
    });
    this.#answers.delete(id);
    return asked.filter((host) => pending.includes(host) || answers.get(host)?.isApplied === false);
  }

  async #answer(to: PeerName, question: Extract<Message, { records: unknown }>): Promise<void> {
    const { members, host, localPeer } = this.#context;
    this.#openQuestions += 1;
    const hasChange = await this.#waitUntil(
      () =>
        question.records.every((id) => members?.store.records.has(id)) &&
        this.#versionOf(to) >= question.version,
    );
    const isApplied = await host.reconciler.commit().then(
      () => hasChange,
      () => false,
    );
    this.#openQuestions -= 1;
    if (this.#context.scope.isStopping) return;
    // The answer must cover the records that follow from the plans.
    this.#context.env.scheduler.catchUp();
    this.#send(to, { id: question.id, isApplied, version: this.#versionOf(localPeer) });
  }

  /**
   * Returns the highest version among a host's affected records, as far as they have arrived. This
   * host leaves out its own withdrawn records, which the others need not have.
   */
  #versionOf(host: PeerName): number {
    const { mesh, localPeer } = this.#context;
    const versions = AFFECTED_TYPES.flatMap((type) => mesh.records.recordsFrom(host, type))
      .filter(({ content }) => host !== localPeer || content.length > 0)
      .map(({ version }) => version);
    return Math.max(0, ...versions);
  }

  /** Returns whether the condition has become true in time. */
  async #waitUntil(isTrue: () => boolean): Promise<boolean> {
    const { env, scope } = this.#context;
    const deadlineMs = env.clock.nowMs() + TIMEOUT_MS;
    while (!isTrue()) {
      if (scope.isStopping || env.clock.nowMs() > deadlineMs) return false;
      await delay(POLL_MS);
    }
    return true;
  }

  #send(to: PeerName, message: Message): void {
    this.#sender.unicast(to, encodeUtf8(JSON.stringify(message)));
  }
}
