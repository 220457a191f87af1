/**
 * Recognises Docker's bridges. The default names are `docker0`, `docker_gwbridge`, and `br-ID` for
 * each user-defined network. Users can choose other names with Docker's `--bridge` option or
 * `com.docker.network.bridge.name`.
 */
const DEFAULT_NAMES = /^(docker0|docker_gwbridge|br-[0-9a-f]{12})$/;

/**
 * Returns whether an interface is a Docker bridge.
 * @param extraNames Additional bridge names from `--docker-bridge`.
 */
export const isDockerBridge = (name: string, extraNames: readonly string[]): boolean =>
  DEFAULT_NAMES.test(name) || extraNames.includes(name);

/** Returns whether an interface has one of the names that Podman gives its bridges by default. */
export const isPodmanBridge = (name: string): boolean => /^(cni-)?podman\d+$/.test(name);
