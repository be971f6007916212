"""JupyterLab for Muster's notebooks. A notebook's container runs `python -m muster_notebook`."""
