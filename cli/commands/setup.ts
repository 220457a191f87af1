/** `weave setup` installs the CNI plugin on this host. Source: spec/weave-net-2/cli.md 4. */
import {
  assertRoot,
  CliCommandError,
  defineChangeCommand,
  EXIT_CODES,
} from '../command-interface.ts';

export const setup = defineChangeCommand({
  command: 'setup',
  aliases: ['setup-cni'],
  describe: "install the CNI plugin for this host's container runtimes",
  resultFields: [],
  async handler({ context }) {
    const { host, env } = context;
    assertRoot(host);
    const mode = env['HAIRPIN_MODE'] || 'true';
    const hairpin = /^(1|true)$/i.test(mode);
    if (!hairpin && !/^(0|false)$/i.test(mode)) {
      throw new CliCommandError(
        `HAIRPIN_MODE: expected true or false, got "${mode}"`,
        EXIT_CODES.badInput,
      );
    }
    const pluginDir = env['WEAVE_CNI_PLUGIN_DIR'] || null;
    return { ...(await host.installCniPlugin(pluginDir, { hairpin })), text: '', fields: {} };
  },
});
