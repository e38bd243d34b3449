import "@/styles/base.css";
import "@/styles/components.css";
import "@/styles/table.css";
import { render } from "preact";
import { App } from "@/frame/App";

document.body.replaceChildren();
render(<App />, document.body);
