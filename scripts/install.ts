/** Installs or upgrades the service for the `weave` command of the npm package; see weave.mjs. */
import { EXIT_CODES } from '../cli/command-interface.js';
import { installService } from '../deploy/package/source-installation.js';
import { createSourceCheckoutContext, runMain } from './source-checkout-context.js';

await runMain(async () => {
  await installService(createSourceCheckoutContext(null).host);
  return EXIT_CODES.ok;
});
