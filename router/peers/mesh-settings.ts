/** Derives from the options which peers this router dials, and what it offers and requires. */
import { isDeepStrictEqual } from 'node:util';
import type { NetworkWideOptions } from '../../lib/api/join/join-endpoints.ts';
import { isGuessablePsk } from '../../lib/core/crypto/network-password.ts';
import { formatCidr } from '../../lib/core/ip.ts';
import { deriveDefaultIpv6Range } from '../../lib/core/ipv6-mapping.ts';
import {
  IPV4_RANGE_FEATURE_KEY,
  IPV6_RANGE_FEATURE_KEY,
} from '../../mesh/peer/handshake-features.ts';
import type { RouterConfig } from '../options/router-config.ts';

interface InitialPeerSelectionInput {
  /** The peers from the command line or the configuration file. */
  readonly given: readonly string[];
  /** Whether `--resume` is set. */
  readonly shouldResume: boolean;
  /**
   * The peer lists saved by the previous router process. `given` is the list that it was configured
   * with. `targets` is the same list after any `weave connect` and `weave forget` commands.
   */
  readonly stored: {
    readonly given: readonly string[];
    readonly targets: readonly string[];
  };
}

/**
 * Returns the peers to connect to at startup. If the configured peers are the same as at the last
 * start, the saved list is used. Changes made with `weave connect` and `weave forget` therefore
 * survive a restart, which they did not in Weave Net 2.
 * Source: spec/weave-net-2/cli.md 4 "launch", 6 "restart.sentinel".
 */
export function chooseInitialPeers(input: InitialPeerSelectionInput): readonly string[] {
  return shouldReuseStoredPeers(input) ? input.stored.targets : input.given;
}

/**
 * Returns whether to reconnect to the peers that were saved when the router last stopped. They are
 * reused if `--resume` is set or the configured peers are unchanged. A changed configuration may
 * mean that the host was moved to another network, in which case the old peers must not be
 * contacted.
 */
export function shouldReuseStoredPeers({
  given,
  shouldResume,
  stored,
}: InitialPeerSelectionInput): boolean {
  return shouldResume || isDeepStrictEqual(given, stored.given);
}

/**
 * Returns the value of `--min-protocol-version`, or its default.
 *
 * Weave Net 2 peers don't sign their messages, so accepting such peers also lets a compromised
 * worker host forge messages. A network that was created with a generated password cannot have been
 * upgraded from Weave Net 2, so it refuses Weave Net 2 peers by default. A Kubernetes node knows
 * whether its cluster is new, and sets the option accordingly.
 * @param psk The network's pre-shared key, or null if the network is not encrypted.
 */
export function chooseMinProtocolVersion(
  config: Pick<RouterConfig, 'minProtocolVersion' | 'maxProtocolVersion' | 'kubernetes'>,
  psk: Uint8Array | null,
): 2 | 3 {
  const isGenerated = psk !== null && !isGuessablePsk(psk);
  const refusesLegacy =
    isGenerated && config.kubernetes === null && config.maxProtocolVersion === 3;
  return config.minProtocolVersion ?? (refusesLegacy ? 3 : 2);
}

/**
 * Returns the router options that a joining host must copy from this host.
 * @param psk The network's pre-shared key, or null if the network is not encrypted.
 */
export function collectNetworkOptions(
  config: RouterConfig,
  psk: Uint8Array | null,
): NetworkWideOptions {
  const { ipam, dns, port } = config;
  const ipv6Range = ipam?.ipv6Range == null ? '' : formatCidr(ipam.ipv6Range);
  const isUsual = ipam === null || ipv6Range === formatCidr(deriveDefaultIpv6Range(ipam.universe));
  return {
    port: `${port}`,
    'ipalloc-range': ipam === null ? '' : formatCidr(ipam.universe),
    ...(isUsual ? {} : { 'ipalloc-range6': ipv6Range }),
    ...(ipam === null ? {} : { 'ipalloc-default-subnet': formatCidr(ipam.defaultSubnet) }),
    ...(dns === null ? {} : { 'dns-domain': dns.domain }),
    'min-protocol-version': `${chooseMinProtocolVersion(config, psk)}`,
  };
}

/** Returns the local settings that are advertised to every peer in the handshake. */
export function buildHandshakeFeatures({
  ipam,
}: Pick<RouterConfig, 'ipam'>): Readonly<Record<string, string>> {
  const ipv6Range = ipam?.ipv6Range ?? null;
  return {
    ...(ipam === null ? {} : { [IPV4_RANGE_FEATURE_KEY]: formatCidr(ipam.universe) }),
    ...(ipv6Range === null ? {} : { [IPV6_RANGE_FEATURE_KEY]: formatCidr(ipv6Range) }),
  };
}

/**
 * Serialises the settings, other than the password, that decide whether peers accept this router.
 * The next router compares the result with its own, so keep the format the same across releases.
 * The default ciphers are left out, because peers could otherwise veto a release that adds one.
 */
export function formatHandshakeSettings(config: RouterConfig, isEncrypted: boolean): string {
  const { minProtocolVersion, maxProtocolVersion, host, cipherRestriction } = config;
  const ranges = buildHandshakeFeatures(config);
  return JSON.stringify([
    isEncrypted,
    minProtocolVersion,
    maxProtocolVersion,
    host,
    cipherRestriction,
    ranges,
  ]);
}
