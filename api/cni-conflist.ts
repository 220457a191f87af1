/**
 * Names and contents of the CNI files installed on a host. The kubelet considers the network ready
 * as soon as the conflist exists, so the conflist is written last.
 * Source: CNI specification 1.0.0 section 1; docs/reference/kubernetes.md 2.
 */
export const CONFLIST_FILE = '10-weave.conflist';
/**
 * The name to which the conflist is renamed while the router cannot serve pods. Container runtimes
 * ignore files that end in `.suspended`.
 */
export const SUSPENDED_CONFLIST_FILE = `${CONFLIST_FILE}.suspended`;
/**
 * CNI config file written by Weave Net before 1.9. It would take precedence over the conflist,
 * because container runtimes use the first file in name order.
 */
export const LEGACY_CNI_CONFIG_FILE = '10-weave.conf';
export const CNI_PLUGIN_NAMES = ['weave-net', 'weave-ipam'] as const;
/**
 * The file name prefix of the CNI plugin binary. The prefix is followed by a hash of the binary
 * (Weave Net 2 used its version number instead). The names in `CNI_PLUGIN_NAMES` are links to this
 * binary.
 */
export const CNI_PLUGIN_FILE_PREFIX = 'weave-plugin-';
/** File name prefix of the bundled CNI reference plugins, such as portmap. */
export const CNI_REFERENCE_PLUGIN_FILE_PREFIX = 'weave-reference-';

/**
 * Name of the directory that holds the C library that is bundled with the CNI plugin. The library
 * is needed on hosts that have a different libc. The directory is normally next to the plugin
 * binaries.
 */
export const BUNDLED_LIBC_DIRECTORY = 'weave-c';

export function buildConflist(options: { readonly hairpin: boolean }): string {
  const list = {
    // 0.4.0 is the newest CNI version that portmap supports on Ubuntu 22.04 and Debian 11. With a
    // newer version, every pod would fail to start.
    cniVersion: '0.4.0',
    name: 'weave',
    plugins: [
      { name: 'weave', type: 'weave-net', hairpinMode: options.hairpin },
      { type: 'portmap', capabilities: { portMappings: true }, snat: true },
    ],
  };
  return `${JSON.stringify(list, null, 2)}\n`;
}
