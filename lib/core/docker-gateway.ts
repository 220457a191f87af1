/**
 * Describes `docker_gwbridge`, through which Docker publishes the ports of containers on Weave
 * networks and connects them to the Internet. Docker creates it without IPv6, but uses any network
 * of that name. Source: libnetwork, default_gateway.go and default_gateway_linux.go.
 */
import { sh } from './shell.ts';

export const DOCKER_GATEWAY_BRIDGE = 'docker_gwbridge';
export const BRIDGE_NAME_OPTION = 'com.docker.network.bridge.name';
/** Docker masquerades this subnet, so all hosts can use it. It spells "weavegw". */
const IPV6_SUBNET = 'fd77:6561:7665:6777::/64';
const DEFAULT_OPTIONS = {
  [BRIDGE_NAME_OPTION]: DOCKER_GATEWAY_BRIDGE,
  'com.docker.network.bridge.enable_icc': 'false',
};

/** The settings of an existing gateway network, in the terms of Docker's API. */
export interface GatewayNetwork {
  readonly Options?: Readonly<Record<string, string>> | null | undefined;
  readonly IPAM: {
    readonly Config?: readonly { readonly Subnet?: string | undefined }[] | null | undefined;
  };
}

/** Returns whether a gateway network got its IPv6 from Weave Net. */
export const hasWeaveIpv6 = ({ IPAM }: GatewayNetwork): boolean =>
  IPAM.Config?.some(({ Subnet }) => Subnet === IPV6_SUBNET) === true;

/** Returns the settings of a new gateway network, which keeps those of the one that it replaces. */
export function planGateway(replaced: GatewayNetwork | null, hasIpv6: boolean) {
  const options = Object.entries(replaced?.Options ?? DEFAULT_OPTIONS).filter(
    ([key]) => !/\.enable_ipv[46]$/.test(key),
  );
  const kept = (replaced?.IPAM.Config ?? []).flatMap(({ Subnet = ':' }) =>
    Subnet.includes(':') ? [] : Subnet,
  );
  return { options, subnets: hasIpv6 ? [...kept, IPV6_SUBNET] : kept };
}

/**
 * Returns the shell command that creates or replaces the gateway network.
 * @param users The running containers on `replaced`, which the command restarts.
 */
export function formatGatewayCommand(
  replaced: GatewayNetwork | null,
  hasIpv6: boolean,
  users: readonly string[],
): string {
  const { options, subnets } = planGateway(replaced, hasIpv6);
  const flags = [
    ...options.flatMap((option) => ['-o', option.join('=')]),
    ...(hasIpv6 ? ['--ipv6'] : []),
    ...subnets.map((subnet) => `--subnet=${subnet}`),
  ];
  return [
    ...(users.length > 0 ? [sh`docker stop ${users}`] : []),
    ...(replaced === null ? [] : [sh`docker network rm ${DOCKER_GATEWAY_BRIDGE}`]),
    sh`docker network create ${flags} ${DOCKER_GATEWAY_BRIDGE}`,
    ...(users.length > 0 ? [sh`docker start ${users}`] : []),
  ].join(' && ');
}
