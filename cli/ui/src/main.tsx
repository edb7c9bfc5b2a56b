import { render } from "preact";
import { start } from "./grid/socket";
import { App } from "./shell/app";
import "./styles/theme.css";
import "./styles/base.css";
import "./styles/shell.css";
import "./styles/layout.css";
import "./styles/marks.css";
import "./styles/table.css";
import "./styles/pictures.css";
import "./styles/log.css";

start();
render(<App />, document.body);
