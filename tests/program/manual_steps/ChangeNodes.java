import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.Op;
import org.apache.zookeeper.ZooDefs.Perms;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.data.ACL;
import org.apache.zookeeper.data.Id;

/** Creates or deletes ZooKeeper nodes in one transaction. Arguments: create|delete PATH... */
public final class ChangeNodes {
  public static void main(String[] args) throws Exception {
    List<ACL> open = Collections.singletonList(new ACL(Perms.ALL, new Id("world", "anyone")));
    List<Op> operations = new ArrayList<>();
    for (String path : List.of(args).subList(1, args.length)) {
      operations.add(
          args[0].equals("delete")
              ? Op.delete(path, -1)
              : Op.create(path, new byte[0], open, CreateMode.PERSISTENT));
    }
    ZooKeeper client = new ZooKeeper("127.0.0.1:2181", 30_000, event -> {});
    client.multi(operations);
    client.close();
  }
}
