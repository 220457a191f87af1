/** An in-memory replacement for the host network's section of `state.json`. */
import type { ExposedAddressRecord } from '../../../host/routes/exposed-address-manager.js';
import type { HostStore, StoredHostState } from '../../../host/state.js';

/** Returns a store that initially contains `exposures` and no external ports. */
export function memoryHostStore(exposures: readonly ExposedAddressRecord[] | null): HostStore {
  const state: StoredHostState = { exposures: exposures && [...exposures], externalPorts: [] };
  return { state, update: (change) => void Object.assign(state, change) };
}
