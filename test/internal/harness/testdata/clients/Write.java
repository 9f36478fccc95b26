import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.SQLException;

// Usage: Write.java DRIVER URL. Writes as an application does, and prints each result.
class Write {
    public static void main(String[] args) throws InterruptedException {
        for (int n = 1; ; Thread.sleep(50)) {
            try (Connection c = DriverManager.getConnection(args[1]);
                    PreparedStatement s = c.prepareStatement("insert into kept values (?, ?)")) {
                for (; ; Thread.sleep(50)) {
                    s.setInt(1, n);
                    s.setString(2, args[0]);
                    s.execute();
                    n++;
                    System.out.println("ok");
                }
            } catch (SQLException e) {
                System.out.println(e.getMessage().lines().findFirst().orElse("error"));
            }
        }
    }
}
