/**
 * CNI configuration for the container runtime. Once it exists, the kubelet considers the network
 * ready, so it is written last.
 * Source: CNI specification 1.0.0 section 1; docs/reference/kubernetes.md 2.
 */
export const CONFLIST_FILE = '10-weave.conflist';
/** The same while the router can't serve pods. Runtimes do not read files with this ending. */
export const SUSPENDED_FILE = `${CONFLIST_FILE}.suspended`;
/** Written by Weave Net before 1.9. If both exist, runtimes use the first by name. */
export const OLD_CONFIG_FILE = '10-weave.conf';
export const PLUGIN_NAMES = ['weave-net', 'weave-ipam'] as const;
/** Both names are links to one file, named by its content; the original's by its version. */
export const PLUGIN_FILE_PREFIX = 'weave-plugin-';
/** Plugins that others maintain are links to such files, if they came with ours. */
export const REFERENCE_PREFIX = 'weave-reference-';

/** Of the C library, for hosts that have another one; beside the plugins, as a rule. */
export const LIBRARY_FOLDER = 'weave-c';

export function conflist(options: { readonly hairpin: boolean }): string {
  const list = {
    // The latest one that portmap knows on Ubuntu 22.04 and Debian 11. Any other refuses all pods.
    cniVersion: '0.4.0',
    name: 'weave',
    plugins: [
      { name: 'weave', type: 'weave-net', hairpinMode: options.hairpin },
      { type: 'portmap', capabilities: { portMappings: true }, snat: true },
    ],
  };
  return `${JSON.stringify(list, null, 2)}\n`;
}
