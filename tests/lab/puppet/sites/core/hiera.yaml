version: 5
defaults: {datadir: settings, data_hash: yaml_data}
hierarchy:
- {name: common, path: common.yaml}
