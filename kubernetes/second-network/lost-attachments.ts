/**
 * Which addresses of pods to release although nobody has told their end: those without an interface
 * whose pod the runtime doesn't have. A pod that starts is not in its list yet, hence the delay.
 */
import { attachmentOf } from '../../api/cni.js';

const ABSENT_MS = 60_000;

export class LostAttachments {
  /** By identifier, since when. BOUNDED by the addresses of this host. */
  #since = new Map<string, number>();

  /**
   * @param lost identifiers of attachments without an interface.
   * @param running ids of the pods that run.
   */
  due(lost: readonly string[], running: ReadonlySet<string>, nowMs: number): readonly string[] {
    const gone = lost.filter((ident) => !running.has(attachmentOf(ident)?.containerId ?? ''));
    this.#since = new Map(gone.map((ident) => [ident, this.#since.get(ident) ?? nowMs]));
    return gone.filter((ident) => nowMs - (this.#since.get(ident) ?? nowMs) >= ABSENT_MS);
  }
}
