/** Installs or upgrades the service for the `weave` command of the npm package; see npm-command.ts. */
import { EXIT_CODES } from '../cli/command-interface.ts';
import { installService } from '../deploy/package/source-installation.ts';
import { createSourceCheckoutContext, runMain } from './source-checkout-context.ts';

await runMain(async () => {
  await installService(createSourceCheckoutContext(null).host);
  return EXIT_CODES.ok;
});
