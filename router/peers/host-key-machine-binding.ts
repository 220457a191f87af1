/**
 * Records the machine on which the host key is used, so that a clone can recognise itself without
 * trusting a peer. A changed machine has no effect unless there is also a peer name conflict (see
 * mesh/peer/decide-identity-reset.ts), because a restored backup or a new NIC looks the same.
 */
import type { StoredState } from '../../lib/core/stored-state.js';
import type { LocalIdentityProvenance } from '../../mesh/peer/decide-identity-reset.js';
import type { PeersState } from '../state/peers-state.js';

export const MACHINE_POLL_INTERVAL_MS = 30_000;
/** How long a host must be connected before its key stops counting as new. */
const NEW_KEY_MS = 60_000;
/**
 * How long a host must be connected before it adopts a changed machine as its own. A VM is usually
 * cloned while it is shut down, so the original needs time to start again.
 */
const ADOPTION_MS = 3_600_000;

type StoredBinding = NonNullable<PeersState['machineBinding']>;
export type MachineFingerprint = StoredBinding['machine'];

export interface MachineBindingDeps {
  readonly store: Pick<StoredState<Pick<PeersState, 'machineBinding'>>, 'state' | 'update'>;
  readonly readFingerprint: () => MachineFingerprint;
}

export class MachineBinding implements LocalIdentityProvenance {
  readonly #deps: MachineBindingDeps;
  #binding: StoredBinding;

  constructor(keyId: string, deps: MachineBindingDeps) {
    this.#deps = deps;
    const stored = deps.store.state.machineBinding;
    this.#binding =
      stored?.keyId === keyId
        ? stored
        : { keyId, machine: deps.readFingerprint(), newForMs: NEW_KEY_MS, copiedForMs: 0 };
    this.poll(false);
  }

  get isCopied(): boolean {
    return this.#binding.copiedForMs > 0;
  }

  get isKeyNew(): boolean {
    return this.#binding.newForMs > 0;
  }

  /**
   * Checks whether the machine has changed. Call this every MACHINE_POLL_INTERVAL_MS.
   * @param isConnected Whether this host has a working link, so that the interval counts.
   */
  poll(isConnected: boolean): void {
    const { machine: before, newForMs, copiedForMs } = this.#binding;
    const now = this.#deps.readFingerprint();
    const elapsedMs = isConnected ? MACHINE_POLL_INTERVAL_MS : 0;
    this.#update({
      // Keep a value that is missing now, for example because a NIC's driver is not loaded yet.
      machine: {
        machineId: now.machineId || before.machineId,
        hardwareUuid: now.hardwareUuid || before.hardwareUuid,
        nics: now.nics.length > 0 ? now.nics : before.nics,
      },
      newForMs: Math.max(0, newForMs - elapsedMs),
      copiedForMs: isOtherMachine(before, now) ? ADOPTION_MS : Math.max(0, copiedForMs - elapsedMs),
    });
  }

  /** Records that the hypervisor has cloned this VM, or restored it, while it was running. */
  handleVmFork(): void {
    this.#update({ copiedForMs: ADOPTION_MS });
  }

  #update(changes: Partial<StoredBinding>): void {
    const { store } = this.#deps;
    this.#binding = { ...this.#binding, ...changes };
    if (JSON.stringify(this.#binding) === JSON.stringify(store.state.machineBinding)) return;
    store.update({ machineBinding: this.#binding });
  }
}

/** Returns whether an ID or all NICs have changed. A missing value is not a change. */
function isOtherMachine(before: MachineFingerprint, now: MachineFingerprint): boolean {
  const differs = (a: string, b: string): boolean => a !== '' && b !== '' && a !== b;
  const hasNics = before.nics.length > 0 && now.nics.length > 0;
  return (
    differs(before.machineId, now.machineId) ||
    differs(before.hardwareUuid, now.hardwareUuid) ||
    (hasNics && !now.nics.some((mac) => before.nics.includes(mac)))
  );
}
