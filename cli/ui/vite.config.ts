import { defineConfig } from "vite";
import { LICENSES, protobufNotices } from "./scripts/licenses.ts";

// `millgrid` embeds the output by these names, so they carry no hash.
export default defineConfig({
  plugins: [protobufNotices()],
  resolve: { tsconfigPaths: true },
  build: {
    license: { fileName: LICENSES },
    modulePreload: false,
    reportCompressedSize: false,
    rolldownOptions: { output: { entryFileNames: "app.js", assetFileNames: "app[extname]" } },
  },
});
