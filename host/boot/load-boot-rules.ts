/** Loads the saved boot rules on a host where no systemd unit has done so, such as a node. */
import { StateFileName } from '../../lib/api/host-resource-names.ts';
import type { SharedConfig } from '../../lib/api/router-context.ts';
import { errorText } from '../../lib/core/errors.ts';
import { readTextOrNull } from '../../lib/core/io/tolerant-read.ts';
import type { Logger } from '../../lib/core/log.ts';
import { readLink } from '../linux/ip-configurator.ts';
import { createNetnsManager } from '../linux/netns-manager.ts';
import { nftTool } from '../linux/nft-tool.ts';
import { writeTablesOnce } from '../reconciler/table-writer.ts';
import { BOOT_TABLE } from './boot-rules.ts';

/**
 * Call this before the router waits for anything, such as an API server. It does nothing if a
 * router has run since the boot, which its bridge shows. A failure is logged.
 */
export async function loadBootRules(config: SharedConfig, log: Logger): Promise<void> {
  try {
    const script = readTextOrNull(`${config.dbPrefix}${StateFileName.bootRules}`);
    if (!script) return;
    const netns = createNetnsManager(config.procPath);
    const { host } = netns;
    if (readLink(host, config.bridge) === null && nftTool.fingerprint(host, [BOOT_TABLE]) === '')
      await writeTablesOnce({ nft: nftTool, netns }, script);
  } catch (error) {
    log.warn('failed to load the saved boot rules', { error: errorText(error) });
  }
}
