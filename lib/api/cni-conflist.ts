/**
 * Names of the CNI files installed on a host. The kubelet considers the network ready as soon as
 * the conflist exists, so the conflist is written last.
 * Source: CNI specification 1.0.0 section 1; docs/weave-net-2/kubernetes.md 2.
 */
export const CONFLIST_FILE = '10-weave.conflist';
/**
 * CNI config file written by Weave Net before 1.9. It would take precedence over the conflist,
 * because container runtimes use the first file in name order.
 */
export const LEGACY_CNI_CONFIG_FILE = '10-weave.conf';
export const CNI_PLUGIN_NAMES = ['weave-net', 'weave-ipam'] as const;
/**
 * The file name prefix of the CNI plugin script and of the Node binary that runs it. The names in
 * `CNI_PLUGIN_NAMES` are symlinks to the script. Weave Net 2 used the same prefix.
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
