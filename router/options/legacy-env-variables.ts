/**
 * Checks the environment variables of Weave Net 2 that correspond to no router option. Each one is
 * refused, unless its value asks for what the router does anyway. `weave launch` and the Kubernetes
 * launcher pass their environment to the router, so this check covers them too.
 */
import { ConfigError } from '../../lib/core/errors.ts';

interface LegacyVariable {
  /** Returns whether a router of the given version already does what the value asks for. */
  readonly isSatisfied?: (value: string, version: string) => boolean;
  readonly advice: string;
}

/**
 * The variables that can be refused. Two others are satisfied by any value: CHECKPOINT_DISABLE,
 * because the router never checks for updates, and INIT_CONTAINER, because a node is always set up.
 */
export const LEGACY_VARIABLES: Readonly<Record<string, LegacyVariable>> = {
  AWSVPC: { advice: 'managing AWS VPC routes is not supported; unset the variable' },
  IPTABLES_BACKEND: {
    isSatisfied: (value) => value === 'nft',
    advice: 'the router always uses nftables; unset the variable',
  },
  WEAVE_CONTAINER_NAME: { advice: 'the router does not run in a container; unset the variable' },
  WEAVE_DEBUG: {
    advice: 'there is no shell script to trace; unset the variable, and use --log-level=debug',
  },
  WEAVE_DOCKER_ARGS: {
    advice:
      "the router does not run in a container; unset the variable, and set resource limits with 'systemctl edit weave'",
  },
  WEAVE_NO_BRIDGED_FASTDP: { advice: 'a Linux bridge is always used; unset the variable' },
  WEAVE_VERSION: {
    isSatisfied: (value, version) => value.replace(/^v/, '') === version,
    advice:
      'only the installed version can run; unset the variable, or install the version that it names',
  },
};

/** Returns an error for each variable that cannot be honoured. Empty variables count as unset. */
export function checkLegacyVariables(
  env: Readonly<NodeJS.ProcessEnv>,
  version: string,
): ConfigError[] {
  return Object.entries(LEGACY_VARIABLES).flatMap(([name, { isSatisfied, advice }]) => {
    const value = env[name] ?? '';
    return value === '' || isSatisfied?.(value, version) ? [] : [new ConfigError(name, advice)];
  });
}
