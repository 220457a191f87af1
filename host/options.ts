/**
 * The options of the host network, and their configuration. They form several tables because
 * `--help` lists them in different places.
 */
import { DEFAULT_BRIDGE_NAME } from '../api/host-resources.js';
import { DEFAULT_MTU } from '../core/limits.js';
import { flag, integer, oneOf, path, text, type ValuesOf, value } from '../core/option-spec.js';

/**
 * The original's script passes it, always with this name. Network managers, firewalls and remedies
 * know the bridge by it, and so do commands while no router runs.
 */
const bridgeName = text(
  `"${DEFAULT_BRIDGE_NAME}", as the bridge can't have another name`,
  (value) => (value === DEFAULT_BRIDGE_NAME ? value : undefined),
);

export const bridgeOptions = {
  'weave-bridge': value(
    bridgeName,
    'for scripts of Weave Net 2; the bridge has no other name',
    DEFAULT_BRIDGE_NAME,
  ),
  mtu: value(
    integer(576, 65535, true),
    `MTU of the bridge; 0 keeps that of an existing one (new bridge: ${DEFAULT_MTU})`,
    '0',
    'WEAVE_MTU',
  ),
};

export const ipv6RouterOptions = {
  'allow-ipv6-routers': flag(
    'let workloads send router advertisements and DHCPv6 answers; give it on all hosts',
    'WEAVE_ALLOW_IPV6_ROUTERS',
  ),
};

export const portSecurityOptions = {
  'port-security': value(
    oneOf(['pods', 'off']),
    'pods: Kubernetes pods can send from their own addresses only; off: from any address',
    'pods',
    'WEAVE_PORT_SECURITY',
  ),
};

export const procPathOptions = {
  'proc-path': value(path, "where the host's proc file system is mounted", '/proc'),
};

type HostValues = ValuesOf<
  typeof bridgeOptions &
    typeof ipv6RouterOptions &
    typeof portSecurityOptions &
    typeof procPathOptions
>;

export type HostOwnConfig = Readonly<ReturnType<typeof buildHostConfig>>;

export function buildHostConfig(values: HostValues) {
  return {
    bridge: values['weave-bridge'],
    /** Bytes; null: keep the MTU of an existing bridge, 1376 for a new one. */
    mtu: values.mtu === 0 ? null : values.mtu,
    /** Pods of Kubernetes send with their own addresses only. */
    portSecurity: values['port-security'] === 'pods',
    /** Workloads may set up the IPv6 of others, by router advertisements and DHCPv6. */
    allowsIpv6Routers: values['allow-ipv6-routers'],
    procPath: values['proc-path'],
  };
}
