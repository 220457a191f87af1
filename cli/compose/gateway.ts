/** Decides whether a Compose project needs another `docker_gwbridge` before it moves. */
import { DOCKER_GATEWAY_BRIDGE, formatGatewayCommand } from '../../lib/core/docker-gateway.ts';
import { toSafeWord } from '../../lib/core/untrusted-text.ts';
import { CliCommandError } from '../command-interface.ts';
import type { Override } from './override.ts';
import type { ComposeProject, readGateway } from './project.ts';

/**
 * Returns the commands that must come first, and what they mean for other containers.
 * @throws {CliCommandError} If they would delete a container.
 */
export function planGatewayChange(
  { networks, services }: Pick<ComposeProject, 'networks' | 'services'>,
  { moved, split }: Pick<Override, 'moved' | 'split'>,
  gateway: ReturnType<typeof readGateway>,
): { commands: string[]; notes: string[] } {
  const needsIpv6 = (split?.services ?? Object.keys(services))
    .flatMap((name) => Object.keys(services[name]?.networks ?? {}))
    .some((key) => moved.includes(key) && networks[key]?.enable_ipv6 && !networks[key].internal);
  if (gateway === null) {
    // Docker would create it later, possibly in a removed bridge's subnet.
    const isNeeded = moved.some((key) => networks[key]?.ipam?.config);
    return { commands: isNeeded ? [formatGatewayCommand(null, needsIpv6, [])] : [], notes: [] };
  }
  const { network, users, blockers } = gateway;
  if (!needsIpv6 || network.EnableIPv6) return { commands: [], notes: [] };
  const need = `IPv6 needs a new ${DOCKER_GATEWAY_BRIDGE}`;
  if (blockers.length > 0)
    throw new CliCommandError(
      `${need}, but its users include ${blockers.map((name) => toSafeWord(name)).join(', ')}, which a restart would not bring back. Stop that, and run 'weave compose' again.`,
    );
  return {
    commands: [formatGatewayCommand(network, true, users)],
    notes: users.length > 0 ? [`${need}, so the command also restarts ${users.join(', ')}.`] : [],
  };
}
