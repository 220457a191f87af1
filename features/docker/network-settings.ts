/** Defines what the plugin remembers about each of its networks, and parses their options. */
import { MIN_BRIDGE_MTU } from '../../host/bridge/bridge-plan.js';
import { RequestError } from '../../lib/core/errors.js';
import { findTokenInGateway } from './address-pool.js';

export interface DockerNetworkSettings {
  readonly hasMulticast: boolean;
  /** The network's MTU, or null to use the bridge's MTU. */
  readonly mtu: number | null;
  /** The network's name. Null until the engine has listed it, because it tells drivers only IDs. */
  readonly name: string | null;
  readonly isInternal: boolean;
  /** The token of a network that was created without a subnet (address-pool.ts), or null. */
  readonly token: string | null;
  /** The subnet that was last chosen for such a network, in CIDR notation, or null. */
  readonly subnet: string | null;
}

/** Stores the user's settings for each Docker network. */
export interface NetworkSettingsStore {
  /** Returns a network's settings, or null if the network is unknown. */
  get(network: string): DockerNetworkSettings | null;
  set(network: string, settings: DockerNetworkSettings): void;
  delete(network: string): void;
}

export interface NamedNetworkStore extends NetworkSettingsStore {
  list(): [id: string, settings: DockerNetworkSettings][];
  /**
   * Finds a network and its name, asking the engines if necessary. Returns null if no engine that
   * answers has such a network.
   */
  identify(
    matches: (id: string, settings: DockerNetworkSettings) => boolean,
  ): Promise<{ readonly id: string; readonly name: string } | null>;
}

export const MULTICAST_OPTION = 'works.weave.multicast';
/**
 * The name of the network option that sets the MTU. Docker's built-in drivers use the same name.
 */
export const MTU_OPTION = 'com.docker.network.driver.mtu';
const TRUE = /^(|1|t|true)$/i;
const FALSE = /^(0|f|false)$/i;

/**
 * Parses the driver options of `docker network create`.
 * @throws {RequestError} `option-invalid`
 */
export function parseNetworkOptions(
  given: Readonly<Record<string, unknown>>,
  gateway: string | undefined,
): Omit<DockerNetworkSettings, 'isInternal'> {
  const token = findTokenInGateway(gateway);
  // Multicast works on Docker's bridges, whereas Weave Net 2's custom networks had to ask for it.
  const hasMulticast = parseMulticast(given[MULTICAST_OPTION] ?? token !== null);
  return { hasMulticast, mtu: parseMtu(given[MTU_OPTION]), name: null, token, subnet: null };
}

function parseMtu(value: unknown): number | null {
  const text = String(value ?? 0);
  // An MTU of 0 selects the default, as it does for Docker's bridge driver.
  if (text === '0') return null;
  const mtu = /^\d{1,5}$/.test(text) ? Number(text) : 0;
  if (mtu >= MIN_BRIDGE_MTU) return mtu;
  const shown = JSON.stringify(text.slice(0, 64));
  throw new RequestError(
    'option-invalid',
    `unrecognized value ${shown} for option ${MTU_OPTION}; expected ${MIN_BRIDGE_MTU} or more`,
  );
}

/**
 * Parses the value of the `works.weave.multicast` network option. An empty string means true.
 * @throws {RequestError} `option-invalid`
 */
function parseMulticast(value: unknown): boolean {
  const text = String(value);
  if (TRUE.test(text)) return true;
  if (FALSE.test(text)) return false;
  const shown = JSON.stringify(text.slice(0, 64));
  throw new RequestError(
    'option-invalid',
    `unrecognized value ${shown} for option ${MULTICAST_OPTION}; expected true or false`,
  );
}
